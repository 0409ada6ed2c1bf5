//! Tracks the topics for which the broker was recently unavailable, or keeps refusing events. `send.rs` records both.
//! `lanes.rs` limits the concurrent calls for topics with an outage, and the health check reports the refusals.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Outages(Mutex<OutagesState>);

#[derive(Default)]
struct OutagesState {
    topics: HashMap<String, Outage>,
    /// The topics that had a retry refused and no event confirmed since, each with the time of that refusal and the
    /// latest error.
    refusing: HashMap<String, (Instant, String)>,
    /// The first failure since the broker last confirmed or refused any event.
    total_since: Option<Instant>,
    /// Whether other events are waiting for a free slot among the concurrent calls, or for room in memory.
    is_crowded: bool,
    /// How many slots for concurrent calls (permits) are held by events that keep retrying during a long outage,
    /// although other events wait.
    lingering: usize,
}

/// One topic's outage. A confirm does not end the outage, because the broker may be unavailable for only some keys of
/// the topic.
struct Outage {
    began: Instant,
    latest: Instant,
    error: String,
    /// Whether the latest failure was slow, like a timeout. The topic's backlog then cannot be cleared from memory by
    /// trying and postponing each event.
    is_slow: bool,
}

/// Lets one event keep retrying during a long outage, although other events are waiting. Only a few slots for
/// concurrent calls may be used that way. The `usize` is how many of them the event has, and dropping the guard gives
/// those back.
pub(super) struct LingerGuard<'o>(&'o Outages, usize);

impl Drop for LingerGuard<'_> {
    fn drop(&mut self) {
        self.0.0.lock().lingering -= self.1;
    }
}

impl Outages {
    /// Notes a call that found the broker unavailable, and returns how long the topic's outage has lasted.
    pub(super) fn failed(&self, topic: &str, error: &str, is_slow: bool) -> Duration {
        let mut state = self.0.lock();
        let now = Instant::now();
        state.total_since.get_or_insert(now);
        let began = state.topics.get(topic).map_or(now, |outage| outage.began);
        let outage = Outage {
            began,
            latest: now,
            error: error.to_owned(),
            is_slow,
        };
        state.topics.insert(topic.to_owned(), outage);
        now - began
    }

    pub(super) fn refused_again(&self, topic: &str, error: &str) {
        let mut state = self.0.lock();
        let since = state.refusing.get(topic).map_or_else(Instant::now, |(since, _)| *since);
        state.refusing.insert(topic.to_owned(), (since, error.to_owned()));
    }

    pub(super) fn confirmed(&self, topic: &str) {
        self.0.lock().refusing.remove(topic);
    }

    pub(super) fn has_refusals(&self) -> bool {
        !self.0.lock().refusing.is_empty()
    }

    /// Returns the topic that has had only refusals for the longest time, with the start of that time and the latest
    /// error. It first forgets every topic that is not in `topics`.
    pub(super) fn longest_refused(&self, topics: &[String]) -> Option<(String, Instant, String)> {
        let mut state = self.0.lock();
        state.refusing.retain(|topic, _| topics.contains(topic));
        let (topic, (since, error)) = state.refusing.iter().min_by_key(|(_, (since, _))| *since)?;
        Some((topic.clone(), *since, error.clone()))
    }

    /// Notes that the broker is not unavailable for all events.
    pub(super) fn end_total(&self) {
        self.0.lock().total_since = None;
    }

    /// Returns for how long every call has found the broker unavailable, or `None` if the last call reached it.
    pub(super) fn total(&self) -> Option<Duration> {
        self.0.lock().total_since.map(|since| since.elapsed())
    }

    pub(super) fn has(&self, topic: &str) -> bool {
        self.0.lock().topics.contains_key(topic)
    }

    pub(super) fn is_slow(&self, topic: &str) -> bool {
        self.0.lock().topics.get(topic).is_some_and(|outage| outage.is_slow)
    }

    pub(super) fn error(&self, topic: &str) -> Option<String> {
        self.0.lock().topics.get(topic).map(|outage| outage.error.clone())
    }

    /// Ends the outages of the topics that have had no failure for this long.
    pub(super) fn expire(&self, quiet: Duration) {
        let mut state = self.0.lock();
        state.topics.retain(|_, outage| outage.latest.elapsed() < quiet);
        if state.topics.is_empty() {
            state.total_since = None;
        }
    }

    pub(super) fn set_crowded(&self, is_crowded: bool) {
        self.0.lock().is_crowded = is_crowded;
    }

    pub(super) fn is_crowded(&self) -> bool {
        self.0.lock().is_crowded
    }

    /// Lets an event keep its slots for concurrent calls (`permits`) during a long outage, and go on retrying. Returns
    /// `None` if more than `limit` slots would then be held that way.
    pub(super) fn linger(&self, permits: usize, limit: usize) -> Option<LingerGuard<'_>> {
        let mut state = self.0.lock();
        if state.lingering + permits > limit {
            return None;
        }
        state.lingering += permits;
        Some(LingerGuard(self, permits))
    }
}
