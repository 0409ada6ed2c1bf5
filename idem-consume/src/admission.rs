//! When a delivery may start: after its predecessor, outside an outage's pause, and within the limit.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, oneshot, watch};
use tokio::time::{Instant, timeout_at};

/// How many deliveries may run at once. Consumers that get clones of it share the bound, and take turns.
#[derive(Debug, Clone)]
pub struct Limit {
    places: Arc<Semaphore>,
    pub(crate) size: usize,
}

impl Limit {
    /// A limit of this many deliveries, at least one.
    #[must_use]
    pub fn new(deliveries: usize) -> Self {
        let size = deliveries.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            places: Arc::new(Semaphore::new(size)),
            size,
        }
    }

    pub(crate) async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        // Nothing closes the semaphore.
        Arc::clone(&self.places).acquire_owned().await.ok()
    }
}

/// A place within the limit, and one at the front of the gate's line.
pub(crate) type Place<'a> = (SemaphorePermit<'a>, SemaphorePermit<'a>);

/// Admits deliveries first come, first served, so that one that keeps meeting an outage cannot keep the others from
/// showing that it is over.
///
/// New messages have their own line, which only their own failures close. They are the probes that tell an outage from
/// poison, so the messages that keep failing must not hold them up.
pub(crate) struct Gate {
    limit: Limit,
    new: Line,
    retries: Line,
}

/// Whether the loop has called the handler for a message before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    First,
    Retry,
}

struct Line {
    /// Only as many ask the limit as it has places. So consumers that share it take turns, however many messages each
    /// has waiting, and a consumer that has it to itself wakes each delivery only once.
    front: Semaphore,
    closed_until: watch::Sender<Option<Instant>>,
}

impl Gate {
    pub(crate) fn new(limit: Limit) -> Self {
        let [new, retries] = [(); 2].map(|()| Line {
            front: Semaphore::new(limit.size),
            closed_until: watch::Sender::new(None),
        });
        Self { limit, new, retries }
    }

    /// Enters with the new messages.
    pub(crate) async fn enter(&self) -> Option<Place<'_>> {
        self.enter_for(Call::First).await
    }

    /// Takes no place while its line is closed, since other consumers may share the limit.
    pub(crate) async fn enter_for(&self, call: Call) -> Option<Place<'_>> {
        let line = if call == Call::First { &self.new } else { &self.retries };
        let front = line.front.acquire().await.ok()?;
        loop {
            let place = self.limit.places.acquire().await.ok()?;
            let Some(until) = line.closed_until.borrow().filter(|until| *until > Instant::now()) else {
                return Some((place, front));
            };
            drop(place);
            let mut changes = line.closed_until.subscribe();
            timeout_at(until, changes.wait_for(|now| *now != Some(until)))
                .await
                .ok();
        }
    }

    /// Pauses after this call has met an outage.
    pub(crate) fn close_for(&self, pause: Duration, call: Call) {
        // One message's `Retry-After` must not stop all others for long.
        let until = Some(Instant::now() + pause.min(Backoff::LONGEST));
        self.retries.closed_until.send_replace(until);
        if call == Call::First {
            self.new.closed_until.send_replace(until);
        }
    }

    pub(crate) fn open(&self) {
        for line in [&self.new, &self.retries] {
            if line.closed_until.borrow().is_some() {
                line.closed_until.send_replace(None);
            }
        }
    }
}

/// The last message of each key.
#[derive(Default)]
pub(crate) struct Lanes {
    last: HashMap<Vec<u8>, oneshot::Receiver<()>>,
    sweep_at: usize,
}

impl Lanes {
    pub(crate) fn join(&mut self, key: Vec<u8>) -> Turn {
        if self.last.len() >= self.sweep_at {
            self.last
                .retain(|_, last| last.try_recv() == Err(oneshot::error::TryRecvError::Empty));
            self.sweep_at = 2 * self.last.len() + 1024;
        }
        let (end, ended) = oneshot::channel();
        Turn {
            before: self.last.insert(key, ended),
            _end: end,
        }
    }
}

/// A message's place in its lane. Dropping it lets the next one go.
pub(crate) struct Turn {
    before: Option<oneshot::Receiver<()>>,
    _end: oneshot::Sender<()>,
}

impl Turn {
    pub(crate) async fn wait(&mut self) {
        if let Some(before) = self.before.take() {
            before.await.ok();
        }
    }
}

/// The pauses between the loop's own retries.
pub(crate) struct Backoff(Duration);

impl Backoff {
    pub(crate) const LONGEST: Duration = Duration::from_secs(30);

    pub(crate) fn new() -> Self {
        Self(Duration::from_millis(100))
    }

    /// Doubles each time, less a random share, so that processes do not all return at once.
    pub(crate) fn next(&mut self) -> Duration {
        use std::hash::{BuildHasher as _, RandomState};
        let pause = self.0;
        self.0 = (pause * 2).min(Self::LONGEST);
        let [share, ..] = RandomState::new().hash_one(()).to_le_bytes();
        pause.saturating_sub(pause * share.into() / 512)
    }
}
