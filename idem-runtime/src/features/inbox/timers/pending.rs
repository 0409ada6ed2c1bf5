//! Remembers the timers that a search has found due, until they have joined their lanes.
//!
//! A timer stays here if another transaction has locked it, or if the outbox has an earlier event of its key. The later timers
//! of that key then wait with it. Every process finds such a timer itself, because its row is still due.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::features::inbox::search::BRIEF_LOCK;
use crate::features::inbox::statements::MOST_IDS;

/// A timer that is due. The order is that in which the timers of a lane have to join it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Timer {
    pub(crate) lane: i64,
    /// Its time, in milliseconds on the database's clock.
    pub(crate) time: i64,
    pub(crate) id: i64,
    /// The hash that its key has in the outbox.
    pub(crate) key_hash: i64,
}

/// Why the first pending timer of a lane has not joined it.
#[derive(Debug, Clone, Copy)]
enum Obstacle {
    Outbox,
    Lock { since: Instant, lasted: Duration },
}

#[derive(Debug, Default)]
pub(crate) struct PendingTimers {
    lanes: BTreeMap<i64, BTreeSet<Timer>>,
    ids: BTreeSet<i64>,
    obstacles: BTreeMap<i64, Obstacle>,
    /// The lane whose timers were last tried again.
    cursor: i64,
    /// `None` if the next ones may be tried at once.
    next_retry: Option<Instant>,
    /// Whether the last search has found so many timers that more probably follow.
    pub(crate) has_backlog: bool,
}

impl PendingTimers {
    /// Whether searches need not pass over any timers.
    pub(crate) fn is_idle(&self) -> bool {
        self.ids.is_empty() && !self.has_backlog
    }

    pub(crate) fn contains(&self, id: i64) -> bool {
        self.ids.contains(&id)
    }

    pub(crate) fn insert(&mut self, timer: Timer) {
        if self.ids.insert(timer.id) {
            self.lanes.entry(timer.lane).or_default().insert(timer);
        }
    }

    /// Forgets a timer that has joined its lane, or that was cancelled or rescheduled.
    pub(crate) fn remove(&mut self, timer: &Timer) {
        self.ids.remove(&timer.id);
        self.obstacles.remove(&timer.lane);
        self.next_retry = None;
        if let Some(timers) = self.lanes.get_mut(&timer.lane) {
            timers.remove(timer);
            if timers.is_empty() {
                self.lanes.remove(&timer.lane);
            }
        }
    }

    /// Returns a sorted page of timers to try: those of the `new` lanes and, after a pause, those of the others in turn.
    pub(crate) fn next_page(&mut self, new: &BTreeSet<i64>) -> Vec<Timer> {
        let of_new = new.iter().filter_map(|lane| self.lanes.get(lane)).flatten();
        let mut page: Vec<Timer> = of_new.take(MOST_IDS).copied().collect();

        let now = Instant::now();
        if self.next_retry.is_none_or(|next| next <= now) {
            self.next_retry = Some(now + BRIEF_LOCK);
            let after = self
                .lanes
                .range(self.cursor..)
                .filter(|(lane, _)| **lane != self.cursor);
            let in_turn = after.chain(self.lanes.range(..=self.cursor));
            let others = in_turn.filter(|(lane, _)| !new.contains(lane));
            for timer in others.flat_map(|(_, timers)| timers).take(MOST_IDS - page.len()) {
                page.push(*timer);
            }
            if let Some(last) = page.last().filter(|last| !new.contains(&last.lane)) {
                self.cursor = last.lane;
            }
        }
        page.sort_unstable();
        page
    }

    pub(crate) fn note_unsent_event(&mut self, lane: i64) {
        self.obstacles.insert(lane, Obstacle::Outbox);
    }

    pub(crate) fn note_lock(&mut self, lane: i64) {
        let since = match self.obstacles.get(&lane) {
            Some(Obstacle::Lock { since, .. }) => *since,
            _ => Instant::now(),
        };
        let lasted = since.elapsed();
        self.obstacles.insert(lane, Obstacle::Lock { since, lasted });
    }

    /// Returns the time of the timer that holds this lane: what came later must not be leased. One that waits for the outbox
    /// holds no lane, because its events may be behind later ones there.
    pub(crate) fn holder_of(&self, lane: i64) -> Option<i64> {
        if matches!(self.obstacles.get(&lane), Some(Obstacle::Outbox)) {
            return None;
        }
        Some(self.lanes.get(&lane)?.first()?.time)
    }

    /// For how long a timer has been seen to be locked.
    pub(crate) fn locked_for(&self) -> Duration {
        let locks = self.obstacles.values().filter_map(|obstacle| match obstacle {
            Obstacle::Lock { lasted, .. } => Some(*lasted),
            Obstacle::Outbox => None,
        });
        locks.max().unwrap_or_default()
    }
}
