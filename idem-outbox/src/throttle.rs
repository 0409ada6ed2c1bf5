//! Limits how often RabbitMQ gets the events of a topic for which a queue is full.
//!
//! The broker nacks such an event, but still delivers it to the topic's other queues, so each retry gives them a
//! duplicate. After a nack, the topic therefore *rests*: nothing is sent for a while, and then a single event probes
//! it. Each confirm allows one more event in flight, because a queue that drains slowly would reject most of a burst.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

const SHORTEST_REST: Duration = Duration::from_millis(100);
const LONGEST_REST: Duration = Duration::from_secs(30);

/// After this many confirms in a row, a topic is no longer limited.
const RECOVERED: usize = 256;

/// After this long without a rejection, a topic that has had too few events to recover may be forgotten.
const MEMORY: Duration = Duration::from_mins(10);

/// The limits of the topics that had a recent nack.
#[derive(Default)]
pub(crate) struct Throttle(Mutex<HashMap<String, Limit>>);

struct Limit {
    /// Each event in flight holds a permit of this semaphore. The next nack closes it, which fails the events that wait
    /// for a permit.
    window: Arc<Semaphore>,
    rejected_at: Instant,
    /// How long after `rejected_at` no event of the topic is sent.
    rest: Duration,
    confirms: usize,
}

/// The permission to send one event.
pub(crate) struct Turn<'t> {
    throttle: &'t Throttle,
    topic: &'t str,
    /// `None` if the topic was not limited when the event was admitted.
    permit: Option<OwnedSemaphorePermit>,
}

impl Throttle {
    /// Waits until an event of this topic may be sent. Returns `None` during the pause that follows a nack.
    pub(crate) async fn admit<'t>(&'t self, topic: &'t str) -> Option<Turn<'t>> {
        let window = match self.0.lock().get(topic) {
            Some(limit) if limit.rejected_at.elapsed() < limit.rest => return None,
            Some(limit) => Some(Arc::clone(&limit.window)),
            None => None,
        };
        let permit = match window {
            Some(window) => Some(window.acquire_owned().await.ok()?),
            None => None,
        };
        Some(Turn {
            throttle: self,
            topic,
            permit,
        })
    }
}

impl Turn<'_> {
    /// Records that the broker confirmed the event. If the topic is limited, that allows one more event in flight, or
    /// lifts the limit.
    pub(crate) fn confirm(self) {
        let mut limits = self.throttle.0.lock();
        let Some(limit) = limits.get_mut(self.topic).filter(|limit| self.is_under(limit)) else {
            return;
        };
        limit.confirms += 1;
        if limit.confirms < RECOVERED {
            limit.window.add_permits(1);
        } else {
            // The topic has recovered. Release the events that still wait for a permit.
            limit.window.add_permits(usize::from(u16::MAX));
            limits.remove(self.topic);
        }
    }

    /// Records that the broker nacked the event, and pauses its topic. The pause doubles if nothing was confirmed since
    /// the last one.
    pub(crate) fn reject(self) {
        let mut limits = self.throttle.0.lock();
        let rest = match limits.get(self.topic) {
            // Ignore this nack. The event was sent before the topic's latest pause began, so it belongs to the failure
            // that caused that pause.
            Some(limit) if !self.is_under(limit) => return,
            Some(limit) if limit.confirms == 0 => (limit.rest * 2).min(LONGEST_REST),
            _ => SHORTEST_REST,
        };

        // After the pause, allow a single event in flight. Each confirm will add one permit.
        let limit = Limit {
            window: Arc::new(Semaphore::new(1)),
            rejected_at: Instant::now(),
            rest,
            confirms: 0,
        };
        match limits.insert(self.topic.to_owned(), limit) {
            // Fail the events that still wait for a permit of the previous limit.
            Some(earlier) => earlier.window.close(),
            // The map has grown, so forget the topics whose last nack was long ago.
            None => limits.retain(|_, limit| limit.rejected_at.elapsed() < MEMORY),
        }
    }

    /// Whether this event was admitted under `limit`, and not before that limit was set.
    fn is_under(&self, limit: &Limit) -> bool {
        let window = self.permit.as_ref().map(OwnedSemaphorePermit::semaphore);
        window.is_some_and(|window| Arc::ptr_eq(window, &limit.window))
    }
}
