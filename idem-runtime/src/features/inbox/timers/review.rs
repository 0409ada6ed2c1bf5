//! Decides when a process reads the held timers again, because a crash can lose a timer's wake-up.
//!
//! It reads one page in each lease. It reads all of them when it starts, when a pause or a handler changes, and for as long as it
//! finds some that are free.

use std::time::{Duration, Instant};

#[derive(Debug, Default)]
pub(crate) struct Review {
    /// Whether any timer is known to be held.
    has_timers: bool,
    /// The id of the last timer that was read.
    cursor: i64,
    /// When to read the next page. `None` leaves that to the next search for sleepers.
    next_page: Option<Instant>,
    reads_all: bool,
    /// The gate's [`standings`](super::gate::TimerGate::standings) when they were last compared.
    standings: Option<u64>,
}

impl Review {
    pub(crate) fn is_idle(&self) -> bool {
        self.next_page.is_none()
    }

    pub(crate) fn note_hold(&mut self) {
        self.has_timers = true;
    }

    /// If a page is due, returns the id after which it begins. `has_timers` says whether any timer is held, if a search for
    /// sleepers has just found that out.
    pub(crate) fn next_page(&mut self, has_timers: Option<bool>, standings: impl FnOnce() -> u64) -> Option<i64> {
        let now = Instant::now();
        if let Some(has_timers) = has_timers {
            self.has_timers = has_timers;
            self.next_page.get_or_insert(now);
        }
        if self.has_timers || has_timers.is_some() {
            let standings = standings();
            if self.standings.replace(standings) != Some(standings) {
                self.cursor = 0;
                self.reads_all = true;
                self.next_page = Some(now);
            }
        }
        if !self.has_timers {
            self.reads_all = false;
            self.next_page = None;
        }
        (self.next_page? <= now).then_some(self.cursor)
    }

    /// Notes a page that `took` this time. `last` is its last id, if it was full.
    pub(crate) fn note_page(&mut self, last: Option<i64>, has_freed: bool, took: Duration) {
        self.cursor = last.unwrap_or(0);
        self.reads_all &= last.is_some();
        // Leave most of the time to the messages.
        self.next_page = (self.reads_all || has_freed).then(|| Instant::now() + took * 4);
    }
}
