//! The worker that replays dead letters.

mod drain;
pub(crate) mod replay;
mod run;
mod untried;

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::ops::Deref;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::convert::AsError;
use crate::error::step::Step;
use crate::error::transient::is_conflict;
use crate::features::background::lease::LeaseCheck;
use crate::features::background::supervisor::Supervisor;
use crate::features::dead_letters::entry::Letter;
use crate::features::health::Monitor;
use crate::protocol::received::On;
use crate::verdict::blame::Failure;
use crate::verdict::policy::Policy;
use crate::verdict::received::Received;

/// Delivers the dead letters that are marked for replay to their handlers. Create one with
/// [`DeadLetters::worker`](crate::DeadLetters::worker).
///
/// A replay completes the dead letter's claim, applies the handler's effect and records that in the dead letter, all in one
/// transaction. So it takes effect exactly once, at any age, and beside late deliveries from the broker.
///
/// Any number of processes may run one. A consumer's dead letters are replayed by one of them at a time, one by one, on one
/// connection. A dead letter that fails again stays, with its new error, until it is marked again. After an outage, a
/// deadlock or a crash it stays marked, but only for three crashes in a row. A lost connection counts as a crash.
///
/// # Several handlers
///
/// If your closure calls `bill(..).await?` and then `ship(..).await?`, a dead letter of `bill` is also all that is left of
/// `ship`'s work. Register the whole closure, under each handler's consumer and under the name of the consumer loop. Pass
/// the dead letter's source to every handler, and call the handlers one after the other.
///
/// | If | Then |
/// |---|---|
/// | a later handler fails, or the replay stops | The letter stays. It remembers which handlers are done, so they do not run again, even after their claims are pruned or forgotten. |
/// | a handler before the letter's own is not known to be done | That handler is refused with `LetterError::OtherMessage`, because the payload or the closure may be the wrong one. Replay with a closure that calls the letter's own handler first. |
/// | the letter is older than a later handler's `retain` less its `redelivery` | That handler is refused with `LetterError::Forgotten`, because another delivery may have run it. Declare `retain` on the handler: a window that only the pruner is given cannot be checked. |
/// | the closure went on after `GivenUp`, or ran handlers at once | A later handler may well have run. If it has no claim and declares no `retain`, it is refused once the letter is an hour old. |
/// | two handlers have both dead-lettered the message | Each has a letter. The first fails with `GivenUp` until the second is replayed; mark it again then. |
/// | the letter is dropped, or expires | No handler that has yet to run takes effect. |
#[must_use = "a worker does nothing until it is run"]
pub struct Replayer<'h, DB: Backend> {
    pool: Pool<DB>,
    handlers: BTreeMap<String, ReplayHandler<'h, DB>>,
    policy: Policy,
    every: Duration,
    lease: Duration,
    on_error: Box<dyn Fn(&Error) + Send + Sync + 'h>,
    holds: Option<Box<dyn Holds<DB> + 'h>>,
    lease_check: Option<LeaseCheck>,
    supervisor: Supervisor,
}

/// For a service: keeps dead letters marked that this process must not replay now.
pub trait Holds<DB: Backend>: Send + Sync {
    /// Whether all dead letters of this consumer have to wait, so that they need not be read.
    fn holds_all(&self, consumer: &str) -> bool;

    /// Why this dead letter has to wait, if it has to.
    fn holds(&self, letter: &Replaying<DB>) -> Option<String>;
}

/// A closure that replays dead letters, as [`Replayer::on`] registered it.
struct ReplayHandler<'h, DB: Backend> {
    /// The consumers whose dead letters the closure replays, in the order of the letters' ids.
    consumers: Vec<String>,
    deliver: Deliver<'h, DB>,
    settings: FindSettings<'h, DB>,
    /// The pass that an outage interrupted. The next run continues it instead of starting over, so that one failing
    /// dead letter cannot block the letters after it.
    interrupted: Mutex<Option<Pass>>,
    /// Until when the replays so far have used up their rate.
    rate_used_until: Mutex<Instant>,
}

/// The settings for replaying one dead letter: its own retry policy, if it has one, and its ordering key, if its
/// messages must be processed in order.
type LetterSettings = (Option<Policy>, Option<Vec<u8>>);

type FindSettings<'h, DB> = Box<dyn Fn(&Replaying<DB>) -> LetterSettings + Send + Sync + 'h>;

/// One pass over the dead letters that are marked for replay, in which each gets one try.
#[derive(Default)]
struct Pass {
    /// The dead letters that were tried, and may still be marked.
    tried: HashSet<i64>,
    /// The ordering keys for which a dead letter was not replayed successfully and is still marked for replay. Later
    /// dead letters with these keys have to wait, to keep their order.
    held_lanes: HashSet<Vec<u8>>,
}

/// The user's closure with its types erased. It returns `None` on success, and otherwise the failure and whether that
/// was a conflict with another transaction.
type Deliver<'h, DB> = Box<dyn Fn(Replaying<DB>) -> BoxFuture<'h, Option<(Failure, bool)>> + Send + Sync + 'h>;

impl<'h, DB: Backend> Replayer<'h, DB> {
    pub(crate) fn new(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            handlers: BTreeMap::new(),
            policy: Policy::new(),
            every: Duration::from_secs(5),
            lease: Duration::from_secs(30),
            on_error: Box::new(|_| {}),
            holds: None,
            lease_check: None,
            supervisor: Supervisor::new("replayer"),
        }
    }

    /// Replays this consumer's dead letters with a closure, which decodes the payload and calls the handler with
    /// [`letter.source()`](Replaying::source). Dead letters of other consumers are left alone.
    ///
    /// The closure may call several handlers, one after the other. The dead letter is deleted once the closure has returned
    /// `Ok` and, if the dead letter has a key, the handler that dead-lettered it is done.
    pub fn on<F, Fut, T, E, Kind>(self, consumer: impl Into<String>, handler: F) -> Self
    where
        F: Fn(Replaying<DB>) -> Fut + Send + Sync + 'h,
        Fut: Future<Output = Result<T, E>> + Send + 'h,
        E: AsError<Kind>,
    {
        self.on_all(vec![consumer.into()], |_| (None, None), handler)
    }

    /// For a service: replays the dead letters of several consumers in one sequence, under the lease of the first. A dead
    /// letter that stays marked holds up the later dead letters of its lane. If the sequence is slow, other consumers'
    /// letters overtake it, unless they are in the same lane.
    #[doc(hidden)]
    pub fn on_all<F, Fut, T, E, Kind>(
        mut self,
        consumers: Vec<String>,
        settings: impl Fn(&Replaying<DB>) -> LetterSettings + Send + Sync + 'h,
        handler: F,
    ) -> Self
    where
        F: Fn(Replaying<DB>) -> Fut + Send + Sync + 'h,
        Fut: Future<Output = Result<T, E>> + Send + 'h,
        E: AsError<Kind>,
    {
        // Erase the handler's types. Its future yields `None` after a success, and otherwise the classified failure and
        // whether it was a conflict with another transaction.
        let deliver: Deliver<'h, DB> = Box::new(move |letter| {
            let received = letter.received.clone();
            let result = handler(letter);
            Box::pin(async move {
                let error = result.await.err()?;
                let error = error.as_error();
                Some((Failure::from_error(error, &received.0.policy), is_conflict(error)))
            })
        });
        let name = consumers.first().cloned().unwrap_or_default();
        let handler = ReplayHandler {
            consumers,
            deliver,
            settings: Box::new(settings),
            interrupted: Mutex::default(),
            rate_used_until: Mutex::new(Instant::now()),
        };
        self.handlers.insert(name, handler);
        self
    }

    /// For a service: runs this check each time that the replayer has taken a lease.
    #[doc(hidden)]
    pub fn check_leases(mut self, check: Option<LeaseCheck>) -> Self {
        self.lease_check = check;
        self
    }

    /// For a service: asks before each replay whether its dead letter has to wait.
    #[doc(hidden)]
    pub fn holding(mut self, holds: impl Holds<DB> + 'h) -> Self {
        self.holds = Some(Box::new(holds));
        self
    }

    /// Uses this policy's rules to recognise outages.
    pub fn policy(mut self, policy: &Policy) -> Self {
        self.policy = policy.clone();
        self
    }

    /// How often [`run`](Self::run) looks for marked dead letters. Default: 5 seconds.
    pub fn every(mut self, interval: Duration) -> Self {
        self.every = interval;
        self
    }

    /// How long other workers wait for one that has died or frozen, at most a day. Only the rate depends on it: no dead
    /// letter is applied twice if it is too short. Default: 30 seconds.
    pub fn lease(mut self, length: Duration) -> Self {
        self.lease = length.min(Duration::from_hours(24));
        self
    }

    /// How long a replay may take, the database may stay silent, or marked dead letters may fail to move, before the
    /// [`monitor`](Self::monitor) reports a stall. At most a day. Default: 1 minute.
    ///
    /// A silent connection is then closed. A replay is dropped after ten times as long, so that other dead letters get
    /// their turn, and that counts as a crash. In both cases the next try may take four times as long.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.supervisor.set_timeout(timeout);
        self
    }

    /// Calls the closure with each error after which [`run`](Self::run) tries again. A handler's errors go into its dead
    /// letters.
    pub fn on_error(mut self, complain: impl Fn(&Error) + Send + Sync + 'h) -> Self {
        self.on_error = Box::new(complain);
        self
    }

    /// The health of [`run`](Self::run). It is healthy while no dead letter is marked, or another worker replays them. A
    /// dead letter that waits for an earlier version or for an effect shows as a [wait](crate::health::Health::wait).
    ///
    /// It is stalled if `run` is not running, or after the [`timeout`](Self::timeout) if every run has met an outage, a
    /// lock or an error of the database, if the database is silent, or if one replay is still going on. In the last case,
    /// the reason names the dead letter.
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        self.supervisor.monitor.clone()
    }

    /// Runs one of the replayer's own statements, and fails if the database stays silent for the timeout.
    async fn bounded<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let ended = self.supervisor.bounded(Duration::ZERO, work).await;
        ended.map_err(|silence| silence.at(Step::Letters))?
    }
}

impl<DB: Backend> fmt::Debug for Replayer<'_, DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replayer")
            .field("consumers", &self.handlers.keys())
            .finish_non_exhaustive()
    }
}

/// A dead letter that is being replayed. It derefs to its [`Received`], which has the payload and the headers.
#[derive(Debug)]
pub struct Replaying<DB: Backend> {
    letter: Letter,
    received: Received,
    pool: Pool<DB>,
}

impl<DB: Backend> Replaying<DB> {
    /// The source to pass to the handler. A handler with `pool` takes `&letter` as its `received` instead.
    pub fn source(&self) -> On<&Pool<DB>> {
        self.received.on(&self.pool)
    }

    /// The dead letter's id, key and history.
    #[must_use]
    pub fn letter(&self) -> &Letter {
        &self.letter
    }
}

impl<DB: Backend> Deref for Replaying<DB> {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.received
    }
}

/// What a run of a [`Replayer`] did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Replays {
    /// How many dead letters were removed because their messages are done.
    pub done: u64,
    /// How many failed again, and are no longer marked.
    pub failed: u64,
    /// How often a replay was postponed for a reason unrelated to its dead letter.
    pub postponed: u64,
}
