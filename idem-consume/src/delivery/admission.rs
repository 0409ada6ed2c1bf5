//! Decides when a delivery may start: not during the pause after an outage, and within the concurrency limit and the
//! rate limit.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use idem::backoff::Backoff;
use idem::coalescing::MAX_GROUP_SIZE;
use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::delivery::decide::LONGEST_PAUSE;

/// How many deliveries may run at once. Consumers that get clones of it share the bound, and take turns.
#[derive(Debug, Clone)]
pub struct Limit {
    permits: Arc<Semaphore>,
    pub(crate) size: usize,
    /// Set if deliveries may share transactions. A delivery gives up its concurrency permit while it waits for a shared
    /// transaction to start, so this second, larger semaphore bounds the running and the waiting deliveries together.
    under_way: Option<Arc<Semaphore>>,
    /// Whether this is the default limit, which only reflects how many database connections deliveries may hold. False
    /// if the user chose the limit.
    pub(crate) is_default: bool,
}

impl Limit {
    /// A limit of this many deliveries, at least one.
    #[must_use]
    pub fn new(deliveries: usize) -> Self {
        let size = deliveries.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            permits: Arc::new(Semaphore::new(size)),
            size,
            under_way: None,
            is_default: false,
        }
    }

    /// Creates the default limit: one delivery for each connection that deliveries may hold.
    pub(crate) fn for_connections(connections: u32) -> Self {
        Self {
            is_default: true,
            ..Self::new(connections as usize)
        }
    }

    /// Returns a limit that shares this one's permits, for handlers whose deliveries share transactions. It lets
    /// `MAX_GROUP_SIZE` deliveries, a full transaction's worth, be in progress for each permit.
    pub(crate) fn with_groups(&self) -> Self {
        let members = Self::new(self.size.saturating_mul(MAX_GROUP_SIZE));
        Self {
            under_way: Some(members.permits),
            ..self.clone()
        }
    }

    /// Returns how many deliveries can be in progress at once, including those that wait for a shared transaction.
    pub(crate) fn capacity(&self) -> usize {
        self.size
            .saturating_mul(self.under_way.as_ref().map_or(1, |_| MAX_GROUP_SIZE))
    }

    pub(crate) async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        // Nothing closes the semaphore, so the result is never `None`.
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }
}

/// The permits that a running delivery holds: those that every delivery needs and, if the message failed before, one
/// from the smaller limit for such messages ([`Gate::failing`]).
pub(crate) type Permits<'a> = (Pass, Option<SemaphorePermit<'a>>);

/// The semaphore permits that a delivery acquired in [`Gate::enter`] in order to start. Dropping this releases them.
pub(crate) struct Pass {
    /// The permit of the concurrency limit. `None` while the delivery waits for a shared transaction.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    front: Option<OwnedSemaphorePermit>,
    under_way: Option<OwnedSemaphorePermit>,
}

impl Pass {
    /// Releases the concurrency permit while this delivery waits for a shared transaction, so that another delivery can
    /// start. Does nothing unless the limit was made by [`Limit::with_groups`].
    pub(crate) fn step_aside(&mut self) {
        if self.under_way.is_some() {
            self.release();
        }
    }

    /// Releases the concurrency permit, so that another delivery can start.
    pub(crate) fn release(&mut self) {
        self.permit = None;
        self.front = None;
    }
}

/// Decides when each of a consumer's deliveries may start. It applies the concurrency limit, the rate limit, and the
/// pause after an outage. Deliveries start first come, first served, so a message that keeps failing cannot starve the
/// other messages, whose success would show that an outage is over.
///
/// New messages and retries wait in separate queues, and a failed retry pauses only the retries. The results of new
/// messages distinguish an outage from a poison message, so messages that keep failing must not delay them.
pub(crate) struct Gate {
    pub(crate) limit: Limit,
    new: WaitQueue,
    retries: WaitQueue,
    /// Bounds how many messages that failed before may run at once. They get only half of the limit, because each may
    /// run until its timeout.
    failing: Semaphore,
    /// How many previously failed messages have succeeded since any call last failed. A broker counts every redelivery
    /// as a failure. Once this count reaches the size of the limit, the redeliveries are treated as a backlog that is
    /// catching up, and may use the whole limit.
    recovered: AtomicUsize,
    /// The rate limit, if any: the minimum time between two calls, and when the next call may start.
    pace: Option<(Duration, Mutex<Instant>)>,
}

/// Whether this process calls a message's handlers for the first time since the message arrived, or retries them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    First,
    Retry,
}

/// The deliveries that wait for a concurrency permit. After an outage, none of them may start before `closed_until`.
struct WaitQueue {
    /// A delivery needs one of these permits before it may wait for the concurrency limit, so only as many deliveries
    /// wait there as the limit has permits. Consumers that share the limit therefore get equal chances, however many
    /// messages each has waiting. A consumer that has the limit to itself wakes each delivery only once.
    front: Arc<Semaphore>,
    closed_until: std::sync::Mutex<Option<Instant>>,
    /// Wakes the deliveries when `closed_until` changes. A `watch` channel would wake them in a random order.
    changed: Notify,
}

impl WaitQueue {
    fn closed_until(&self) -> Option<Instant> {
        *self.closed_until.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_closed_until(&self, until: Option<Instant>) {
        let mut closed_until = self.closed_until.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::replace(&mut *closed_until, until) != until {
            self.changed.notify_waiters();
        }
    }
}

impl Gate {
    pub(crate) fn new(limit: Limit, spacing: Option<Duration>) -> Self {
        let wait_queue = || WaitQueue {
            front: Arc::new(Semaphore::new(limit.size)),
            closed_until: std::sync::Mutex::new(None),
            changed: Notify::new(),
        };
        let new = wait_queue();
        let retries = wait_queue();
        Self {
            failing: Semaphore::new(limit.size.div_ceil(2)),
            recovered: AtomicUsize::new(0),
            pace: spacing.map(|spacing| (spacing, Mutex::new(Instant::now()))),
            limit,
            new,
            retries,
        }
    }

    /// Waits until a delivery may start, and returns its permits. While its queue is paused, the delivery holds no
    /// permit of the limit, because other consumers may share the limit. `round` says whether this is the message's
    /// first call in this process, and `has_failed` whether it has failed before, anywhere. The semaphores are never
    /// closed, so the result is never `None`.
    pub(crate) async fn enter(&self, round: Round, has_failed: bool) -> Option<Permits<'_>> {
        // Messages that have failed before get only half of the limit, because each may run until its timeout.
        let failing_permit = if has_failed {
            Some(self.failing.acquire().await.ok()?)
        } else {
            None
        };

        // First calls and retries queue separately, so that an outage can pause the retries alone. `front` bounds how
        // many of a queue wait for the limit, so that consumers which share the limit get equal chances.
        let queue = if round == Round::First {
            &self.new
        } else {
            &self.retries
        };
        let front = Arc::clone(&queue.front).acquire_owned().await.ok()?;

        // If deliveries share transactions, a larger limit also counts those that wait for one.
        let under_way = match &self.limit.under_way {
            Some(bound) => Arc::clone(bound).acquire_owned().await.ok(),
            None => None,
        };
        loop {
            // Wait for the rate limit, and then for the concurrency limit.
            let permit = self.paced(self.limit.enter()).await?;
            // Subscribe before reading `closed_until`, so that no change is missed.
            let changed = queue.changed.notified();
            let Some(until) = queue.closed_until().filter(|until| *until > Instant::now()) else {
                // The queue is not paused, so the delivery may start.
                let pass = Pass {
                    permit: Some(permit),
                    front: Some(front),
                    under_way,
                };

                // Many redeliveries in a row have succeeded, so they are only a backlog, and may use the whole limit.
                let is_catching_up = round == Round::First && self.recovered.load(Relaxed) >= self.limit.size;
                if is_catching_up {
                    drop(failing_permit);
                    return Some((pass, None));
                }
                return Some((pass, failing_permit));
            };

            // The queue is paused after an outage. Try again when the pause ends or changes.
            drop(permit);
            timeout_at(until, changed).await.ok();
        }
    }

    /// Updates [`Self::recovered`] after a message's handlers were called. Any failure resets the count, and the
    /// success of a message that had failed before adds one.
    pub(crate) fn called(&self, has_failed_before: bool, has_succeeded: bool) {
        if !has_succeeded {
            self.recovered.store(0, Relaxed);
        } else if has_failed_before {
            self.recovered.fetch_add(1, Relaxed);
        }
    }

    /// Sleeps as long as the rate limit requires, and then awaits `start`. The interval is counted from the previous
    /// start. The sleep comes first, so that another consumer can use the permit meanwhile.
    async fn paced<T>(&self, start: impl Future<Output = T>) -> T {
        /// How late a timer may fire without delaying later calls. Otherwise timers would cap every rate at a thousand
        /// a second.
        const LATENESS: Duration = Duration::from_millis(2);
        let Some((spacing, next)) = &self.pace else {
            return start.await;
        };
        let mut next = next.lock().await;
        if *next > Instant::now() {
            sleep_until(*next).await;
        }
        let started = start.await;
        let behind = next.elapsed().saturating_sub(LATENESS);
        *next += behind + *spacing;
        started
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
    fn places(gate: &Gate, round: Round) -> usize {
        let running: Vec<_> = std::iter::from_fn(|| gate.enter(round, true).now_or_never()?).collect();
        running.len()
    }

    #[test]
    fn redeliveries_may_use_the_whole_concurrency_limit_only_while_they_keep_succeeding() {
        let gate = Gate::new(Limit::new(4), None);
        for _ in 0..4 {
            gate.called(false, true);
            assert_eq!(places(&gate, Round::First), 2);
            gate.called(true, true);
        }
        assert_eq!([Round::First, Round::Retry].map(|round| places(&gate, round)), [4, 2]);
        gate.called(false, false);
        assert_eq!(places(&gate, Round::First), 2);
    }
}
