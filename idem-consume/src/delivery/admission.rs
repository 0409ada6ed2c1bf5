//! When a delivery may start: outside an outage's pause, and within the limit and the rate.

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
    /// Bounds all deliveries under way, if those that wait for a group give up their permits.
    under_way: Option<Arc<Semaphore>>,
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
        }
    }

    /// The default: a delivery for each connection that deliveries may hold.
    pub(crate) fn for_connections(connections: u32) -> Self {
        Self::new(connections as usize)
    }

    /// Shares this limit, and adds room for a group in each of its places.
    pub(crate) fn with_groups(&self) -> Self {
        let members = Self::new(self.size.saturating_mul(MAX_GROUP_SIZE));
        Self {
            under_way: Some(members.permits),
            ..self.clone()
        }
    }

    /// How many deliveries can be under way, including those in groups.
    pub(crate) fn capacity(&self) -> usize {
        self.size
            .saturating_mul(self.under_way.as_ref().map_or(1, |_| MAX_GROUP_SIZE))
    }

    pub(crate) async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        // Nothing closes the semaphore.
        Arc::clone(&self.permits).acquire_owned().await.ok()
    }
}

/// What a running delivery holds: its pass and, if the message has failed before, a permit of the share for failing
/// messages.
pub(crate) type Permits<'a> = (Pass, Option<SemaphorePermit<'a>>);

/// A delivery's permits of the limit, and for the front of its queue.
pub(crate) struct Pass {
    /// `None` while the delivery has stepped aside.
    pub(crate) permit: Option<OwnedSemaphorePermit>,
    front: Option<OwnedSemaphorePermit>,
    under_way: Option<OwnedSemaphorePermit>,
}

impl Pass {
    /// Lets another delivery start, if the limit has room for groups.
    pub(crate) fn step_aside(&mut self) {
        if self.under_way.is_some() {
            self.permit = None;
            self.front = None;
        }
    }
}

/// Admits deliveries first come, first served, so that one that keeps meeting an outage cannot keep the others from
/// showing that it is over.
///
/// New messages have their own queue, which only their own failures close. Their results tell an outage from a poison
/// message, so the messages that keep failing must not hold them up.
pub(crate) struct Gate {
    pub(crate) limit: Limit,
    new: WaitQueue,
    retries: WaitQueue,
    /// How many messages that have failed before may run at once. They get only half of the limit, since each may run
    /// until a timeout.
    failing: Semaphore,
    /// How many of those have succeeded since any call last failed. A broker counts every redelivery as a failure. Once there
    /// are as many as the limit has places, redeliveries are a backlog that is catching up, and may use all of them.
    recovered: AtomicUsize,
    /// The least time between two calls, and when the next one may start.
    pace: Option<(Duration, Mutex<Instant>)>,
}

/// Whether the loop has called a message's handlers before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Round {
    First,
    Retry,
}

struct WaitQueue {
    /// Only as many deliveries wait for the limit as it has permits. So consumers that share the limit take turns,
    /// however many messages each has waiting, and a consumer that has it to itself wakes each delivery only once.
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
        let [new, retries] = [(); 2].map(|()| WaitQueue {
            front: Arc::new(Semaphore::new(limit.size)),
            closed_until: std::sync::Mutex::new(None),
            changed: Notify::new(),
        });
        Self {
            failing: Semaphore::new(limit.size.div_ceil(2)),
            recovered: AtomicUsize::new(0),
            pace: spacing.map(|spacing| (spacing, Mutex::new(Instant::now()))),
            limit,
            new,
            retries,
        }
    }

    /// Waits until a delivery may start. The delivery holds no permit of the limit while its queue is closed, since
    /// other consumers may share the limit.
    pub(crate) async fn enter(&self, round: Round, has_failed: bool) -> Option<Permits<'_>> {
        let share = if has_failed {
            Some(self.failing.acquire().await.ok()?)
        } else {
            None
        };
        let queue = if round == Round::First {
            &self.new
        } else {
            &self.retries
        };
        let front = Arc::clone(&queue.front).acquire_owned().await.ok()?;
        let under_way = match &self.limit.under_way {
            Some(bound) => Arc::clone(bound).acquire_owned().await.ok(),
            None => None,
        };
        loop {
            let permit = self.paced(self.limit.enter()).await?;
            // This is created before the time is read, so that it cannot miss a change.
            let changed = queue.changed.notified();
            let Some(until) = queue.closed_until().filter(|until| *until > Instant::now()) else {
                let pass = Pass {
                    permit: Some(permit),
                    front: Some(front),
                    under_way,
                };
                let is_catching_up = round == Round::First && self.recovered.load(Relaxed) >= self.limit.size;
                return Some((pass, share.filter(|_| !is_catching_up)));
            };
            drop(permit);
            timeout_at(until, changed).await.ok();
        }
    }

    /// Notes how a call has ended.
    pub(crate) fn called(&self, has_failed_before: bool, has_succeeded: bool) {
        if !has_succeeded {
            self.recovered.store(0, Relaxed);
        } else if has_failed_before {
            self.recovered.fetch_add(1, Relaxed);
        }
    }

    /// Applies the rate. The pause is counted from the last start, and comes before the permit, which another consumer
    /// can use meanwhile.
    async fn paced<T>(&self, start: impl Future<Output = T>) -> T {
        /// Timers are late by up to this much, which would otherwise cap every rate at a thousand a second.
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

    /// Closes the gate for a while, because this call has met an outage.
    pub(crate) fn close_for(&self, pause: Duration, round: Round) {
        // One message's `Retry-After` must not stop all others for long.
        let until = Some(Instant::now() + pause.min(LONGEST_PAUSE));
        self.retries.set_closed_until(until);
        if round == Round::First {
            self.new.set_closed_until(until);
        }
    }

    pub(crate) fn open(&self) {
        self.new.set_closed_until(None);
        self.retries.set_closed_until(None);
    }
}

/// The pause before one of the loop's own retries, after this many earlier ones. Counts the pause.
pub(crate) fn next_pause(earlier: &mut u32) -> Duration {
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), LONGEST_PAUSE);
    let earlier = std::mem::replace(earlier, earlier.saturating_add(1));
    // A seed of the simulation has to give the same run each time.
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
    fn redeliveries_get_the_whole_limit_only_while_they_succeed() {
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
