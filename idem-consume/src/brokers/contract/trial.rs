//! The setup for one conformance check of a custom broker: its queue, and the consumers that run on that queue.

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
use crate::delivery::entrance::Limit;
use crate::error::Error;
use crate::message::Message;
use crate::message::order::Order;

pub(super) type CheckResult<T = ()> = Result<T, BoxError>;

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

/// Decides what the closure does, given a message's number and how often this consumer saw that message before.
pub(super) type Script = fn(usize, usize) -> Act;

/// One call of the closure.
pub(super) struct ClosureCall {
    /// The sample's number, or `usize::MAX` if the message's id belongs to no sample.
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
        // Sample 0 has an empty payload, and the other payloads are not UTF-8.
        payload: (0..=u8::MAX).rev().cycle().take(number * 7).collect(),
    }
}

pub(super) struct Trial<'a, F, DB: Backend> {
    pub(super) fixture: &'a F,
    pub(super) pool: &'a Pool<DB>,
    /// The queue's name, which is also the consumer's name.
    pub(super) queue: String,
}

impl<'a, F: Fixture, DB: Backend> Trial<'a, F, DB> {
    pub(super) async fn new(fixture: &'a F, pool: &'a Pool<DB>, check: &str) -> CheckResult<Self> {
        static TRIALS: AtomicU32 = AtomicU32::new(0);
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        let queue = format!("idem-{now:x}-{}-{check}", TRIALS.fetch_add(1, Relaxed));
        DeadLetters::new(pool).migrate().await?;
        let trial = Self { fixture, pool, queue };
        trial.in_time("a new queue", fixture.create(&trial.queue)).await??;
        Ok(trial)
    }

    /// Awaits `future` for as long as the fixture's patience. `what` names it in the timeout error.
    pub(super) async fn in_time<T>(&self, what: &str, future: impl Future<Output = T>) -> CheckResult<T> {
        let ended = timeout(self.fixture.patience(), future).await;
        Ok(ended.map_err(|_| format!("timed out waiting for {what}"))?)
    }

    pub(super) async fn publish(&self, samples: impl IntoIterator<Item = Sample>) -> CheckResult {
        for sample in samples {
            let publishing = self.fixture.publish(&self.queue, &sample);
            self.in_time("a message to be published", publishing).await??;
        }
        Ok(())
    }

    /// Starts a consumer that runs `limit` deliveries at once, and treats each message as `script` says.
    pub(super) fn start(&self, order: Order, limit: usize, script: Script) -> RunningConsumer {
        let delay = Duration::from_millis(20);
        let policy = Policy::new()
            .attempts(ATTEMPTS)
            .immediate(0)
            .backoff(delay, delay)
            .without_breaker();
        // If the script makes handlers hang, use a short grace period, so that a shutdown does not wait for them.
        // Otherwise use a long one, so that every acknowledgement is sent.
        let hangs = script(0, 0) == Act::Hang;
        let consumer = Consumer::new(&self.queue, self.fixture.broker(&self.queue), self.fixture.id())
            .order(order)
            .limit(&Limit::new(limit))
            .policy(&policy)
            .grace(if hangs { delay } else { self.fixture.patience() });

        let mut running = RunningConsumer {
            control: consumer.control(),
            calls: watch::Sender::default(),
            stop: CancellationToken::new(),
            task: JoinSet::new(),
        };
        let pool = self.pool.clone();
        let stop = running.stop.clone();
        let calls = running.calls.clone();
        let closure = move |message| handle(message, script, calls.clone());
        running
            .task
            .spawn(async move { consumer.run(&pool, stop.cancelled(), closure).await });
        running
    }

    /// Waits until the condition holds, while the consumer runs.
    pub(super) async fn until(
        &self,
        running: &mut RunningConsumer,
        what: &str,
        holds: impl Fn(&RunningConsumer) -> bool,
    ) -> CheckResult {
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
    pub(super) async fn stop(&self, mut running: RunningConsumer) -> CheckResult<Vec<ClosureCall>> {
        running.stop.cancel();
        // This wait needs no timeout, because the consumer's grace period limits how long it takes to stop.
        if let Some(ended) = running.task.join_next().await {
            ended??;
        }
        Ok(running.calls.send_replace(Vec::new()))
    }
}

pub(super) struct RunningConsumer {
    pub(super) control: Control,
    pub(super) calls: watch::Sender<Vec<ClosureCall>>,
    stop: CancellationToken,
    pub(super) task: JoinSet<Result<(), Error>>,
}

impl RunningConsumer {
    /// Whether each of these messages has arrived at least so many times.
    pub(super) fn has_seen(&self, numbers: impl IntoIterator<Item = usize>, times: usize) -> bool {
        let calls = self.calls.borrow();
        numbers.into_iter().all(|number| count(&calls, number) >= times)
    }
}

pub(super) fn count(calls: &[ClosureCall], number: usize) -> usize {
    calls.iter().filter(|call| call.number == number).count()
}

/// The consumer's closure: records the call, and acts as `script` says. It does no deduplication, so that the checks
/// see every delivery.
async fn handle<DB: Backend>(
    message: Message<DB>,
    script: Script,
    calls: watch::Sender<Vec<ClosureCall>>,
) -> Result<(), Marked> {
    let number = message.id().strip_prefix("sample-").and_then(|text| text.parse().ok());
    let number = number.unwrap_or(usize::MAX);
    let received = message.received;
    let mut act = Act::Succeed;
    calls.send_modify(|calls| {
        act = script(number, count(calls, number));
        calls.push(ClosureCall { number, act, received });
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
