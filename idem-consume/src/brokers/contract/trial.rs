//! One check's queue, and the consumers that run on it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use idem::error::Marked;
use idem::{Backend, DeadLetters, Policy};
use sqlx::Pool;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::fixture::{Fixture, Sample};
use crate::brokers::custom::BoxError;
use crate::consumer::Consumer;
use crate::consumer::control::Control;
use crate::delivery::admission::Limit;
use crate::error::Error;
use crate::message::Message;
use crate::message::id::Order;

pub(super) type Checked<T = ()> = Result<T, BoxError>;

/// How often a failing message is tried.
pub(super) const ATTEMPTS: u32 = 3;

/// What the closure does with a message.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Act {
    Succeed,
    Hang,
    /// Fails transiently, once the message with this number has arrived.
    FailAfter(usize),
    Reject,
}

/// Chooses the act from a message's number, and from how often this consumer has seen it before.
pub(super) type Script = fn(usize, usize) -> Act;

/// One call of the closure.
pub(super) struct Call {
    /// `usize::MAX` for an id that no sample has.
    pub(super) number: usize,
    pub(super) act: Act,
    pub(super) received: idem::Received,
}

pub(super) fn sample(number: usize) -> Sample {
    let headers = [("trace", format!("trace {number}")), ("city", "Malmö".to_owned())];
    Sample {
        id: format!("sample-{number}"),
        key: format!("key{}", number % 3),
        headers: headers.map(|(name, value)| (name.to_owned(), value)).into(),
        // The first one is empty, and the others are not UTF-8.
        payload: (0..=u8::MAX).rev().cycle().take(number * 7).collect(),
    }
}

pub(super) struct Trial<'a, F, DB: Backend> {
    pub(super) fixture: &'a F,
    pub(super) pool: &'a Pool<DB>,
    /// Also the consumer's name.
    pub(super) queue: String,
}

impl<'a, F: Fixture, DB: Backend> Trial<'a, F, DB> {
    pub(super) async fn new(fixture: &'a F, pool: &'a Pool<DB>, check: &str) -> Checked<Self> {
        static TRIALS: AtomicU32 = AtomicU32::new(0);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let queue = format!("idem-{now:x}-{}-{check}", TRIALS.fetch_add(1, Relaxed));
        DeadLetters::new(pool).migrate().await?;
        let trial = Self { fixture, pool, queue };
        trial.in_time("a new queue", fixture.create(&trial.queue)).await??;
        Ok(trial)
    }

    pub(super) async fn in_time<T>(&self, what: &str, future: impl Future<Output = T>) -> Checked<T> {
        let ended = timeout(self.fixture.patience(), future).await;
        Ok(ended.map_err(|_| format!("timed out waiting for {what}"))?)
    }

    pub(super) async fn publish(&self, samples: impl IntoIterator<Item = Sample>) -> Checked {
        for sample in samples {
            let publishing = self.fixture.publish(&self.queue, &sample);
            self.in_time("a message to be published", publishing).await??;
        }
        Ok(())
    }

    /// Starts a consumer that runs this many deliveries at once.
    pub(super) fn start(&self, order: Order, limit: usize, script: Script) -> Running {
        let delay = Duration::from_millis(20);
        let policy = Policy::new()
            .attempts(ATTEMPTS)
            .immediate(0)
            .backoff(delay, delay)
            .without_breaker();
        // A stop must not wait for a call that hangs, and must wait for all other acknowledgements.
        let hangs = script(0, 0) == Act::Hang;
        let consumer = Consumer::new(&self.queue, self.fixture.broker(&self.queue), self.fixture.id())
            .order(order)
            .limit(&Limit::new(limit))
            .policy(&policy)
            .grace(if hangs { delay } else { self.fixture.patience() });
        let mut running = Running {
            control: consumer.control(),
            calls: watch::Sender::default(),
            stop: CancellationToken::new(),
            task: JoinSet::new(),
        };
        let (pool, stop, calls) = (self.pool.clone(), running.stop.clone(), running.calls.clone());
        let closure = move |message| handle(message, script, calls.clone());
        (running.task).spawn(async move { consumer.run(&pool, stop.cancelled(), closure).await });
        running
    }

    /// Waits until the condition holds, while the consumer runs.
    pub(super) async fn until(&self, running: &mut Running, what: &str, holds: impl Fn(&Running) -> bool) -> Checked {
        let since = Instant::now();
        while !holds(running) {
            if let Some(ended) = running.task.try_join_next() {
                ended??;
            }
            if since.elapsed() > self.fixture.patience() {
                let error = running.control.health().last_error;
                let error = error.map(|error| format!("; the last error was: {error}"));
                return Err(format!("timed out waiting for {what}{}", error.unwrap_or_default()).into());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    /// Stops the consumer, and returns its calls.
    pub(super) async fn stop(&self, mut running: Running) -> Checked<Vec<Call>> {
        running.stop.cancel();
        // The loop bounds its own stop.
        if let Some(ended) = running.task.join_next().await {
            ended??;
        }
        Ok(running.calls.send_replace(Vec::new()))
    }
}

pub(super) struct Running {
    pub(super) control: Control,
    pub(super) calls: watch::Sender<Vec<Call>>,
    stop: CancellationToken,
    pub(super) task: JoinSet<Result<(), Error>>,
}

impl Running {
    /// Whether each of these messages has arrived at least so many times.
    pub(super) fn has_seen(&self, numbers: impl IntoIterator<Item = usize>, times: usize) -> bool {
        let calls = self.calls.borrow();
        numbers.into_iter().all(|number| count(&calls, number) >= times)
    }
}

pub(super) fn count(calls: &[Call], number: usize) -> usize {
    calls.iter().filter(|call| call.number == number).count()
}

/// Claims nothing, so that every delivery shows.
async fn handle<DB: Backend>(
    message: Message<DB>,
    script: Script,
    calls: watch::Sender<Vec<Call>>,
) -> Result<(), Marked> {
    let number = message.id().strip_prefix("sample-").and_then(|text| text.parse().ok());
    let (number, received, mut act) = (number.unwrap_or(usize::MAX), message.received, Act::Succeed);
    calls.send_modify(|calls| {
        act = script(number, count(calls, number));
        calls.push(Call { number, act, received });
    });
    match act {
        Act::Succeed => Ok(()),
        Act::Hang => std::future::pending().await,
        Act::FailAfter(other) => {
            calls.subscribe().wait_for(|calls| count(calls, other) > 0).await.ok();
            Err(Marked::transient("the contract fails this message"))
        }
        Act::Reject => Err(Marked::permanent("the contract rejects this message")),
    }
}
