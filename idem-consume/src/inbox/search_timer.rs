//! Decides when the inbox table is searched next, if no row is announced.

use std::time::Duration;

use idem::internal::backoff::{IDLE_AFTER, poll_interval};
use tokio::time::Instant;

const SHORTEST_PAUSE: Duration = Duration::from_millis(2);

/// Normally, the table is polled at a fixed interval. While more rows are likely to become due, the pause starts short,
/// and doubles with each search.
pub(super) struct SearchTimer {
    /// By how much the usual interval of polls is stretched.
    factor: u32,
    last_activity: Instant,
    last_search: Instant,
    pause: Duration,
    longest: Duration,
}

impl SearchTimer {
    pub(super) fn new(factor: u32) -> Self {
        Self {
            factor,
            last_activity: Instant::now(),
            last_search: Instant::now(),
            pause: Duration::ZERO,
            longest: Duration::MAX,
        }
    }

    /// Starts the next pause, which takes at most `longest`.
    pub(super) fn note_search(&mut self, longest: Duration) {
        self.last_search = Instant::now();
        self.longest = longest;
        self.pause = (self.pause * 2).max(SHORTEST_PAUSE).min(self.interval()).min(longest);
    }

    /// Notes that a row was leased or settled.
    pub(super) fn note_activity(&mut self, expects_more: bool) {
        self.last_activity = Instant::now();
        self.pause = if expects_more {
            SHORTEST_PAUSE
        } else {
            self.interval().min(self.longest)
        };
    }

    /// Makes a search due now, and keeps the following pauses short.
    pub(super) fn hurry(&mut self) {
        self.pause = Duration::ZERO;
    }

    pub(super) fn pause(&self) -> Duration {
        self.pause
    }

    pub(super) fn next_search(&self) -> Instant {
        self.last_search + self.pause
    }

    pub(super) fn is_idle(&self) -> bool {
        self.last_activity.elapsed() >= IDLE_AFTER && self.pause >= Duration::from_secs(1)
    }

    fn interval(&self) -> Duration {
        poll_interval(self.last_activity.elapsed()) * self.factor
    }
}
