//! Decides when a call may start: not during the pause after an outage, and within the concurrency limits and the rates.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use idem::Backend;
use idem::coalescing::MAX_GROUP_SIZE;
use idem::delivery::Workers;
use idem::internal::Watchdog;
use idem::internal::backoff::Backoff;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use crate::delivery::decide::LONGEST_PAUSE;
use crate::delivery::outages::Outages;
use crate::delivery::pace::{Pace, PaceTurn, paced};
use crate::delivery::places::{Owner, Permit, Places, Share};
use crate::delivery::workload::Workload;
use crate::health::wait::{Source, Wait, Why};

/// How many deliveries may run at once. Consumers that get clones of it share the bound, and their handlers take turns.
#[derive(Debug, Clone)]
pub struct Limit {
    places: Arc<Places>,
    pub(crate) size: usize,
    /// Whether deliveries may share transactions. A delivery gives up its place while it waits for a shared transaction.
    has_groups: bool,
    /// Whether this is the default limit, which only reflects how many database connections deliveries may hold. False
    /// if the user chose the limit.
    is_default: bool,
}

impl Limit {
    /// A limit of this many deliveries, at least one.
    ///
    /// Under a limit of exactly one, the handlers do not take turns: calls start in the order in which their messages
    /// arrived. A call that waits for a retry, a pause, a rate or an earlier message of its key holds up no other key.
    /// Other handlers also pass the backlog of a handler that lags, or has a rate of its own. A lagging handler keeps its
    /// own order, so on a broker they pass only those of its messages that fit into the prefetch.
    #[must_use]
    pub fn new(deliveries: usize) -> Self {
        let size = deliveries.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            places: if size == 1 { Places::serial() } else { Places::new(size) },
            size,
            has_groups: false,
            is_default: false,
        }
    }

    /// Creates the default limit: one delivery for each connection that deliveries may hold.
    pub(crate) fn for_connections(connections: u32) -> Self {
        let limit = Self::new(connections as usize);
        Self {
            places: Places::new(limit.size),
            is_default: true,
            ..limit
        }
    }

    /// Whether the user has asked for one call at a time.
    pub(crate) fn is_serial(&self) -> bool {
        self.size == 1 && !self.is_default
    }

    /// Returns a limit that shares this one's places, for handlers whose deliveries share transactions. It lets
    /// `MAX_GROUP_SIZE` deliveries, a full transaction's worth, be in progress for each place.
    pub(crate) fn with_groups(&self) -> Self {
        Self {
            has_groups: true,
            ..self.clone()
        }
    }

    /// Returns how many deliveries can be in progress at once, including those that wait for a shared transaction.
    pub(crate) fn capacity(&self) -> usize {
        let members = if self.has_groups { MAX_GROUP_SIZE } else { 1 };
        self.size.saturating_mul(members).min(Semaphore::MAX_PERMITS)
    }

    /// Returns the share of the consumer with this name, for work that is not a routed handler's.
    pub(crate) fn share(&self, consumer: &str) -> Share {
        self.places.share(Owner::Consumer(consumer.to_owned()))
    }
}

/// The permits that a call acquired in [`Entrance::enter`] in order to start. Dropping this releases them.
pub(crate) struct Pass {
    /// The place in the default limit. `None` while the call needs no connection of its own.
    pub(crate) connection: Option<Permit>,
    /// The turn in the handler's own rate.
    pub(crate) turn: Option<PaceTurn>,
    front: Option<OwnedSemaphorePermit>,
    under_way: Option<OwnedSemaphorePermit>,
    _chosen: Option<Permit>,
    _own_limit: Option<OwnedSemaphorePermit>,
    _failing: Option<OwnedSemaphorePermit>,
}

impl Pass {
    /// Releases the place while this delivery waits for a shared transaction, so that another delivery can start. Does
    /// nothing unless the limit was made by [`Limit::with_groups`].
    pub(crate) fn step_aside(&mut self) {
        if self.under_way.is_some() {
            self.release();
        }
    }

    /// Releases the place in the default limit, so that another delivery can start. A limit that the user chose is a hard
    /// bound, so its place is kept.
    pub(crate) fn release(&mut self) {
        self.connection = None;
        self.front = None;
    }
}

/// Where the calls of one handler of a consumer wait to start. Nothing that they wait for here is shared with another
/// handler, except for the places, which are shared fairly.
pub(crate) struct HandlerEntrance {
    /// The share of the limit that the user chose.
    chosen: Option<Share>,
    /// The share of the default limit, which stands for the connections.
    pub(crate) connections: Option<Share>,
    /// Whether the calls wait in a queue for shared transactions, so that only each transaction takes a connection.
    pub(crate) counts_transactions: bool,
    /// `None` for a closure.
    pub(crate) workload: Option<Arc<Workload>>,
    /// See [`Limit::is_serial`].
    pub(crate) is_serial: bool,
    /// Spaces the calls that are not their message's first by the consumer's rate. Otherwise a handler that has fallen
    /// behind would catch up in a burst.
    later_calls: OnceLock<Pace>,
    size: usize,
    /// A call needs a permit of its round before it may wait for a place, so only as many calls wait there as the limit
    /// has places. New messages, retries and the handler's other consumers therefore get equal chances, however many
    /// messages each has waiting.
    new: Arc<Semaphore>,
    retries: Arc<Semaphore>,
    /// If deliveries share transactions, this bounds the running and the waiting ones together.
    under_way: Option<Arc<Semaphore>>,
    /// Bounds how many messages that failed before may run at once. They get only half of the limit, because each may
    /// run until its timeout.
    failing: Arc<Semaphore>,
    /// How many previously failed messages have succeeded since any call last failed. A broker counts every redelivery
    /// as a failure. Once this count reaches the size of the limit, the redeliveries are treated as a backlog that is
    /// catching up, and may use the whole limit.
    recovered: AtomicUsize,
}

impl HandlerEntrance {
    fn new(limit: &Limit, share: Share) -> Self {
        let permits = |permits| Arc::new(Semaphore::new(permits));
        // Under a serial limit, all calls wait in one queue, which is that for the place.
        let queue = |size| {
            permits(if limit.is_serial() {
                Semaphore::MAX_PERMITS
            } else {
                size
            })
        };
        let (chosen, connections) = if limit.is_default {
            (None, Some(share))
        } else {
            (Some(share), None)
        };
        Self {
            chosen,
            connections,
            counts_transactions: false,
            workload: None,
            is_serial: limit.is_serial(),
            later_calls: OnceLock::new(),
            size: limit.size,
            new: queue(limit.size),
            retries: queue(limit.size),
            under_way: limit.has_groups.then(|| permits(limit.capacity())),
            failing: queue(limit.size.div_ceil(2)),
            recovered: AtomicUsize::new(0),
        }
    }

    /// Creates the entrance of a routed handler, in a consumer with this `limit`. `connections` is the service's default limit.
    pub(crate) fn routed(workload: &Arc<Workload>, has_queue: bool, limit: &Limit, connections: &Limit) -> Arc<Self> {
        let declared = workload.declared;
        let owner = Owner::Handler(declared.path());
        let mut entrance = Self::new(limit, limit.places.share(owner.clone()));

        // Under a limit that the user chose, the handlers have to share the connections fairly too. A call with effects
        // holds none for most of its time, which is why that limit may be larger.
        let has_effects = !declared.effects.is_empty() || !declared.longest_call.is_zero();
        let share = connections.places.share(owner);
        if !has_effects {
            entrance.connections = Some(share);
        }
        entrance.counts_transactions = has_queue && !has_effects;
        entrance.workload = Some(Arc::clone(workload));
        Arc::new(entrance)
    }

    /// Returns the watchdog for this handler's calls, which tells its workload about the locks that they wait for.
    pub(crate) fn watchdog<DB: Backend>(&self, workers: &Workers<DB>) -> Watchdog {
        let lock_waits = self.workload.as_ref().map(|workload| workload.lock_waits.clone());
        workers.watchdog().reporting_to(lock_waits)
    }

    /// Keeps this handler from holding all places beside others.
    pub(crate) fn mark_as_lagging(&self) {
        self.shares().for_each(Share::mark_as_lagging);
    }

    /// Takes a place in each limit. Returns that of the chosen one first.
    async fn take_places(&self, since: Instant) -> (Option<Permit>, Option<Permit>) {
        let chosen = match &self.chosen {
            Some(share) => share.enter_since(since).await,
            None => None,
        };
        match &self.connections {
            Some(share) if !self.counts_transactions => (chosen, share.enter().await),
            _ => (chosen, None),
        }
    }

    fn shares(&self) -> impl Iterator<Item = &Share> {
        self.chosen.iter().chain(&self.connections)
    }

    /// Whether another handler could start a call now.
    pub(crate) fn has_idle_place(&self) -> bool {
        self.shares().all(Share::has_idle_place)
    }

    /// Whether this handler's calls always leave a place to the others.
    pub(crate) fn leaves_place(&self) -> bool {
        self.shares().all(Share::keeps_place)
    }

    /// Updates [`Self::recovered`] after a call. Any failure resets the count, and the success of a message that had
    /// failed before adds one.
    pub(crate) fn called(&self, has_failed_before: bool, has_succeeded: bool) {
        if !has_succeeded {
            self.recovered.store(0, Relaxed);
        } else if has_failed_before {
            self.recovered.fetch_add(1, Relaxed);
        }
    }
}

impl Source for HandlerEntrance {
    fn waits(&self) -> Vec<Wait> {
        let Some(workload) = &self.workload else {
            return Vec::new();
        };
        // Calls that wait for a shared transaction count as running, so only the places show whom they wait for.
        if self.shares().any(Share::is_shut_out) {
            let why = Why::Place;
            return Vec::from_iter(workload.queue(None).map(|wait| Wait { why, ..wait }));
        }
        Vec::from_iter(workload.queue(workload.timeout()))
    }
}

/// What all handlers of a consumer have to pass: its rate, and the pause after an outage. A handler's calls start first
/// come, first served, so a message that keeps failing cannot starve the other messages, whose success would show that an
/// outage is over.
///
/// New messages and retries wait in separate queues, and a failed retry pauses only the retries. The results of new
/// messages distinguish an outage from a poison message, so messages that keep failing must not delay them.
pub(crate) struct Entrance {
    /// The entrance of the consumer's closure, and of messages that reach no handler.
    pub(crate) own: Arc<HandlerEntrance>,
    pub(crate) outages: Arc<Outages>,
    new: Pause,
    retries: Pause,
    pace: Option<Pace>,
}

/// What a call has to wait for, besides a place.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) round: Round,
    /// When the message's round began, which is its place in the order under a serial limit.
    pub(crate) since: Instant,
    /// Whether the message has failed before, anywhere.
    pub(crate) has_failed: bool,
    /// Whether this is the round's first call. The consumer's rate counts each message once, however many handlers it has.
    pub(crate) is_first: bool,
}

/// Whether this process calls a message's handlers for the first time since the message arrived, or retries them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    First,
    Retry,
}

/// The time before which no call may start, after an outage.
#[derive(Default)]
struct Pause {
    closed_until: Mutex<Option<Instant>>,
    /// Wakes the deliveries when `closed_until` changes. A `watch` channel would wake them in a random order.
    changed: Notify,
}

impl Pause {
    /// The end of the pause, unless that has passed.
    fn closed_until(&self) -> Option<Instant> {
        let until = *self.closed_until.lock();
        until.filter(|until| *until > Instant::now())
    }

    fn set_closed_until(&self, until: Option<Instant>) {
        let mut closed_until = self.closed_until.lock();
        if std::mem::replace(&mut *closed_until, until) != until {
            self.changed.notify_waiters();
        }
    }
}

impl Entrance {
    pub(crate) fn new(consumer: &str, limit: &Limit, spacing: Option<Duration>) -> Self {
        Self {
            own: Arc::new(HandlerEntrance::new(limit, limit.share(consumer))),
            outages: Arc::default(),
            new: Pause::default(),
            retries: Pause::default(),
            pace: spacing.map(Pace::new),
        }
    }

    /// Waits until a call of this handler may start, and returns its permits. During a pause, the call holds no place,
    /// because other consumers may share the limit. The semaphores are never closed, so the result is never `None`.
    pub(crate) async fn enter(&self, handler: &HandlerEntrance, entry: Entry) -> Option<Pass> {
        let workload = handler.workload.as_deref();
        let waiting = workload.map(Workload::wait);
        let (front, pause) = match entry.round {
            Round::First => (&handler.new, &self.new),
            Round::Retry => (&handler.retries, &self.retries),
        };

        let mut failing = None;
        if entry.has_failed {
            failing = Some(Arc::clone(&handler.failing).acquire_owned().await.ok()?);
        }
        let front = Arc::clone(front).acquire_owned().await.ok()?;
        let under_way = match &handler.under_way {
            Some(bound) => Arc::clone(bound).acquire_owned().await.ok(),
            None => None,
        };

        let own_pace = workload.and_then(|workload| workload.pace.as_ref());
        let pace = match &self.pace {
            Some(pace) if !entry.is_first => Some(handler.later_calls.get_or_init(|| Pace::new(pace.spacing))),
            pace => pace.as_ref(),
        };
        let take_places = || paced(pace, || handler.take_places(entry.since));
        loop {
            let own_limit = match workload {
                Some(workload) => workload.enter().await,
                None => None,
            };
            let ((places, _), turn) = paced(own_pace, take_places).await;
            let (chosen, connection) = places;

            // Subscribe before reading `closed_until`, so that no change is missed.
            let changed = pause.changed.notified();
            if let Some(until) = pause.closed_until() {
                drop((own_limit, chosen, connection));
                timeout_at(until, changed).await.ok();
                continue;
            }

            // Many redeliveries in a row have succeeded, so they are only a backlog, and may use the whole limit.
            if entry.round == Round::First && handler.recovered.load(Relaxed) >= handler.size {
                failing = None;
            }
            // A call that only joins a queue has not got a place yet.
            if let Some(waiting) = waiting
                && (!handler.counts_transactions || own_pace.is_some() || own_limit.is_some())
            {
                waiting.starts();
            }
            return Some(Pass {
                connection,
                turn,
                front: Some(front),
                under_way,
                _chosen: chosen,
                _own_limit: own_limit,
                _failing: failing,
            });
        }
    }

    /// Takes places for the consumer's own work, whatever its pause and its rate are.
    pub(crate) async fn take_own_places(&self) -> impl Send + use<> {
        self.own.take_places(Instant::now()).await
    }

    /// The time that the consumer's rate leaves between two messages.
    pub(crate) fn spacing(&self) -> Duration {
        self.pace.as_ref().map_or(Duration::ZERO, |pace| pace.spacing)
    }

    /// Whether a call of another handler would have to wait for the consumer's pause or rate.
    pub(crate) fn holds_all(&self) -> bool {
        self.pace.is_some() || self.new.closed_until().is_some()
    }

    /// Pauses retries after a call failed with an outage. If that call was a message's first, new messages pause too.
    pub(crate) fn close_for(&self, pause: Duration, round: Round) {
        // Cap the pause, so that one message's `Retry-After` cannot stop all other messages for long.
        let until = Some(Instant::now() + pause.min(LONGEST_PAUSE));
        self.retries.set_closed_until(until);
        if round == Round::First {
            self.new.set_closed_until(until);
        }
    }

    /// Ends the pause of both queues.
    pub(crate) fn open(&self) {
        self.new.set_closed_until(None);
        self.retries.set_closed_until(None);
    }
}

/// Returns how long the consumer waits before it retries one of its own operations, such as reconnecting to the broker.
/// `earlier` is the number of retries so far, and is incremented.
pub(crate) fn next_pause(earlier: &mut u32) -> Duration {
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), LONGEST_PAUSE);
    let earlier = std::mem::replace(earlier, earlier.saturating_add(1));
    // Use no jitter in unit tests, because a seed of the simulation has to give the same run each time.
    if cfg!(test) {
        BACKOFF.delay(earlier)
    } else {
        BACKOFF.jittered(earlier)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    /// How many messages that have failed before can run at once.
    fn places(entrance: &Entrance, round: Round) -> usize {
        let entry = Entry {
            round,
            since: Instant::now(),
            has_failed: true,
            is_first: true,
        };
        let running: Vec<_> = std::iter::from_fn(|| entrance.enter(&entrance.own, entry).now_or_never()?).collect();
        running.len()
    }

    #[test]
    fn redeliveries_may_use_the_whole_concurrency_limit_only_while_they_keep_succeeding() {
        let entrance = Entrance::new("", &Limit::new(4), None);
        for _ in 0..4 {
            entrance.own.called(false, true);
            assert_eq!(places(&entrance, Round::First), 2);
            entrance.own.called(true, true);
        }
        assert_eq!(
            [Round::First, Round::Retry].map(|round| places(&entrance, round)),
            [4, 2]
        );
        entrance.own.called(false, false);
        assert_eq!(places(&entrance, Round::First), 2);
    }
}
