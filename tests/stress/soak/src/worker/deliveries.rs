use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use fastrand::Rng;
use futures_util::FutureExt as _;
use idem::{Outcome, Verdict};
use idem_tests::cancelled_after;
use tokio::sync::{Notify, Semaphore};

use super::Args;
use crate::broker::Arrival;
use crate::calls::Watch;
use crate::event::tell;
use crate::handlers::{Delivered, Fault};
use crate::harm::{Conduct, Point, reach};
use crate::message::Message;
use crate::store::Store;

/// What a worker remembers about its deliveries.
pub(super) struct Deliveries {
    store: Store,
    provider: SocketAddr,
    random: Mutex<Rng>,
    is_calm: AtomicBool,
    hurry: Notify,
    calls: Semaphore,
}

/// How long a delivery may take before it is dropped.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Time(Duration),
    /// Limits the number of polls, which finds every point at which a delivery can be dropped.
    Polls(usize),
}

/// A black hole must not hold a delivery forever.
const PATIENT: Duration = Duration::from_secs(8);
/// How many deliveries with an effect run at once. With many more, results would queue for the pool, most calls would
/// be interrupted, and almost any message could be uncertain without the checker objecting.
const CALLS: usize = 8;
const SOON: Duration = Duration::from_millis(20);
/// An outage asks for pauses of up to half a minute, which would outlast the run.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

impl Deliveries {
    pub(super) fn new(store: Store, args: &Args) -> Self {
        Self {
            store,
            provider: args.provider,
            random: Mutex::new(Rng::with_seed(args.own_seed)),
            is_calm: AtomicBool::new(args.calm),
            hurry: Notify::new(),
            calls: Semaphore::new(CALLS),
        }
    }

    pub(super) fn be_calm(&self) {
        self.is_calm.store(true, Ordering::SeqCst);
    }

    /// Drops every current delivery soon.
    pub(super) fn hurry(&self) {
        self.hurry.notify_waiters();
    }

    pub(super) async fn single(&self, arrival: Arrival, message: Message) {
        let received = if message.has_attempts() {
            Some(message.received(arrival.is_redelivered))
        } else {
            None
        };
        let conduct = match self.conduct() {
            // Such a body is not innocent.
            Conduct::DropError | Conduct::RollBack if message.has_attempts() => Conduct::Well,
            conduct => conduct,
        };
        let delivery = async {
            match &received {
                Some(received) => self.store.attempt(received, &message, conduct).await,
                None if message.has_effect() => {
                    let watch = Watch::open(self.provider, message.number);
                    self.store.call(watch, &message, conduct).await
                }
                None => self.store.deliver(&message, conduct).await,
            }
        };
        let turn = if message.has_effect() {
            self.calls.acquire().await.ok()
        } else {
            None
        };
        let delivered = Box::pin(self.limited(self.limit(), delivery)).await;
        drop(turn);
        let delivered = match delivered {
            Ended::Delivered(delivered) => delivered,
            Ended::Dropped => {
                tell(format_args!("dropped 1"));
                self.look_for_leaks().await;
                return self.give_back(vec![arrival]).await;
            }
            Ended::Panicked => {
                panicked(1, conduct == Conduct::Panic);
                return self.give_back(vec![arrival]).await;
            }
        };
        if let Some(received) = received {
            return follow(received.verdict(&delivered), arrival, conduct, &delivered).await;
        }
        let back = settle(arrival, conduct, &delivered).await;
        self.give_back(back.into_iter().collect()).await;
    }

    pub(super) async fn batch(&self, batch: Vec<(Arrival, Message)>) {
        let (arrivals, messages): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let messages: Vec<_> = messages.into_iter().map(|message| (message, self.conduct())).collect();
        let conducts: Vec<_> = messages.iter().map(|(_, conduct)| *conduct).collect();
        let delivery = self.store.deliver_batch(messages);
        let delivered = match Box::pin(self.limited(self.limit(), delivery)).await {
            Ended::Delivered(delivered) => delivered,
            Ended::Dropped => {
                tell(format_args!("dropped {}", arrivals.len()));
                self.look_for_leaks().await;
                return self.give_back(arrivals).await;
            }
            Ended::Panicked => {
                panicked(arrivals.len(), conducts.contains(&Conduct::Panic));
                return self.give_back(arrivals).await;
            }
        };
        if delivered.len() != arrivals.len() {
            tell(format_args!(
                "unexpected a batch of {} came to {}",
                arrivals.len(),
                delivered.len()
            ));
        }
        // Each message has its own result: a batch that fails is delivered one by one.
        let mut back = Vec::new();
        for ((arrival, delivered), conduct) in arrivals.into_iter().zip(delivered).zip(conducts) {
            back.extend(settle(arrival, conduct, &delivered).await);
        }
        self.give_back(back).await;
    }

    /// After a short pause, because a broker redelivers at once.
    async fn give_back(&self, arrivals: Vec<Arrival>) {
        if arrivals.is_empty() {
            return;
        }
        let pause = self.random(|random| random.u64(20..200));
        tokio::time::sleep(Duration::from_millis(pause)).await;
        for arrival in arrivals {
            give_back(arrival).await;
        }
    }

    async fn limited<T>(&self, limit: Limit, delivery: impl Future<Output = T>) -> Ended<T> {
        let delivery = AssertUnwindSafe(delivery).catch_unwind();
        let ended = match limit {
            Limit::Time(time) => tokio::select! {
                ended = delivery => Some(ended),
                () = tokio::time::sleep(time) => None,
                () = self.told_to_hurry() => None,
            },
            Limit::Polls(polls) => cancelled_after(polls, delivery).await,
        };
        match ended {
            Some(Ok(delivered)) => Ended::Delivered(delivered),
            Some(Err(_)) => Ended::Panicked,
            None => Ended::Dropped,
        }
    }

    async fn told_to_hurry(&self) {
        self.hurry.notified().await;
        tokio::time::sleep(SOON).await;
    }

    /// The next borrower of a connection must not find a transaction on it.
    async fn look_for_leaks(&self) {
        match self.store.has_leaked().await {
            Ok(false) => tell(format_args!("no-leak")),
            Ok(true) => tell(format_args!(
                "unexpected a dropped delivery left its transaction on a pooled connection"
            )),
            // No connection is free right now.
            Err(_) => tell(format_args!("leak-not-looked-for")),
        }
    }

    fn conduct(&self) -> Conduct {
        if self.is_calm.load(Ordering::SeqCst) {
            return Conduct::Well;
        }
        match self.random(|random| random.u32(..1000)) {
            0..15 => Conduct::Slowly,
            15..22 => Conduct::Fail,
            22..26 => Conduct::Panic,
            26..33 => Conduct::DropError,
            33..40 => Conduct::RollBack,
            _ => Conduct::Well,
        }
    }

    fn limit(&self) -> Limit {
        if self.is_calm.load(Ordering::SeqCst) {
            return Limit::Time(PATIENT);
        }
        self.random(|random| match random.u32(..1000) {
            0..10 => Limit::Polls(random.usize(1..40)),
            10..20 => Limit::Time(Duration::from_micros(random.u64(100..20_000))),
            _ => Limit::Time(PATIENT),
        })
    }

    fn random<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        // A body's panic cannot happen while this lock is held.
        let mut random = self.random.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        draw(&mut random)
    }
}

/// Ok: acknowledge. Err: returns the message that should be redelivered. An uncertain one is left to the checker.
async fn settle(arrival: Arrival, conduct: Conduct, delivered: &Delivered) -> Option<Arrival> {
    report(&arrival, conduct, delivered);
    if delivered.as_ref().is_err_and(|fault| !fault.is_uncertain()) {
        return Some(arrival);
    }
    acknowledge(arrival, delivered).await;
    None
}

/// With `attempts`, only the verdict decides what the broker is told.
async fn follow(verdict: Verdict, arrival: Arrival, conduct: Conduct, delivered: &Delivered) {
    report(&arrival, conduct, delivered);
    tell(format_args!("verdict {}", verdict.reason()));
    match verdict {
        Verdict::Acknowledge { .. } => acknowledge(arrival, delivered).await,
        Verdict::Redeliver { after, .. } => {
            tokio::time::sleep(after.min(LONGEST_PAUSE)).await;
            give_back(arrival).await;
        }
        Verdict::DeadLetter { .. } => {
            tell(format_args!("unexpected no letter was stored after {delivered:?}"));
            acknowledge(arrival, delivered).await;
        }
    }
}

async fn acknowledge(arrival: Arrival, delivered: &Delivered) {
    // An effect, its start or a letter has been committed.
    if matches!(delivered, Ok(Outcome::Processed(())) | Err(_)) {
        reach(Point::BeforeAck);
    }
    if arrival.acknowledge().await.is_err() {
        tell(format_args!("not-acknowledged"));
    }
}

async fn give_back(arrival: Arrival) {
    if arrival.give_back().await.is_err() {
        tell(format_args!("not-given-back"));
    }
}

fn report(arrival: &Arrival, conduct: Conduct, delivered: &Delivered) {
    match delivered {
        Ok(outcome) => {
            let name = match outcome {
                Outcome::Processed(()) => "processed",
                Outcome::Duplicate => "duplicate",
                Outcome::Replayed(()) => "replayed",
                Outcome::Stale => "stale",
            };
            tell(format_args!("done {name} {}", u8::from(arrival.is_redelivered)));
        }
        Err(Fault::Delivery(idem::Error::GivenUp { .. })) => {
            tell(format_args!("done given-up {}", u8::from(arrival.is_redelivered)));
        }
        Err(fault) if fault.is_uncertain() => {
            tell(format_args!("done uncertain {}", u8::from(arrival.is_redelivered)));
        }
        Err(fault) => {
            tell(format_args!("failed {}", fault.class()));
            if fault.comes_of(conduct) {
                tell(format_args!("conduct {}", conduct.name()));
            }
            if !fault.is_expected(conduct) {
                tell(format_args!("unexpected {fault:?}"));
            }
        }
    }
}

enum Ended<T> {
    Delivered(T),
    Dropped,
    Panicked,
}

fn panicked(messages: usize, is_expected: bool) {
    tell(format_args!("panicked {messages}"));
    if !is_expected {
        tell(format_args!("unexpected panic"));
    }
}
