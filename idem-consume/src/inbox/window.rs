//! How many rows a session may hold: those that can start at once, and those that will start soon.
//!
//! No other process can take a row that this process has leased. So prefetching rows pays only for quick messages,
//! where it saves round trips.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

const SOON: Duration = Duration::from_secs(1);

/// A session may exceed its prefetch by leasing as many rows as it has settled within this time, up to [`MOST_RUSHED`].
/// The inbox's statements cost far more for each round than for each row, so a fast consumer needs large rounds.
const RUSH: Duration = Duration::from_millis(250);
const MOST_RUSHED: usize = 400;

/// Sizes a session's prefetch. A row is *quick* if it is settled within a second of being leased. Beyond the loop's
/// concurrency, the session may lease one extra row for each quick row of the last second. So quick messages double the
/// window in each round, and slow ones leave it at the concurrency.
pub(super) struct Window {
    capacity: usize,
    largest: usize,
    /// When each row that is not settled was taken.
    unsettled: HashMap<i64, Instant>,
    /// When each of the last quick rows was settled.
    quick: VecDeque<Instant>,
}

impl Window {
    pub(super) fn new(capacity: usize, largest: usize) -> Self {
        Self {
            capacity,
            largest,
            unsettled: HashMap::new(),
            quick: VecDeque::new(),
        }
    }

    pub(super) fn note_taken(&mut self, position: i64) {
        self.unsettled.insert(position, Instant::now());
    }

    pub(super) fn note_settled(&mut self, position: i64) {
        let taken_at = self.unsettled.remove(&position);
        if taken_at.is_some_and(|time| time.elapsed() < SOON) {
            self.quick.push_back(Instant::now());
        }
        if self.quick.len() > self.largest.max(MOST_RUSHED) {
            self.quick.pop_front();
        }
    }

    /// How many more rows may be leased. `resting` is the number of leased rows that need no concurrency permit at the
    /// moment, and so do not count.
    pub(super) fn room(&self, resting: usize) -> usize {
        let reserve = self.quick_within(SOON);
        let size = self.capacity.saturating_add(reserve + resting).min(self.largest);
        let rushed = self.quick_within(RUSH).min(MOST_RUSHED);
        size.max(rushed).saturating_sub(self.unsettled.len())
    }

    /// Whether the session holds more rows than its prefetch, because they are settled very quickly.
    pub(super) fn is_rushed(&self) -> bool {
        self.unsettled.len() > self.largest
    }

    /// Counts the quick rows that were settled within this time before now.
    fn quick_within(&self, time: Duration) -> usize {
        let now = Instant::now();
        self.quick.len() - self.quick.partition_point(|settled_at| now - *settled_at >= time)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Fills the window, and settles all rows after this time.
    async fn round(window: &mut Window, time: Duration) -> usize {
        let room = window.room(0);
        let positions = (0..).take(room);
        positions.clone().for_each(|position| window.note_taken(position));
        assert_eq!(window.room(0), 0);
        assert_eq!(window.room(1), usize::from(room < 32));
        assert_eq!(window.is_rushed(), room > 32);
        advance(time).await;
        positions.for_each(|position| window.note_settled(position));
        room
    }

    #[tokio::test(start_paused = true)]
    async fn quick_messages_open_the_window_and_slow_ones_close_it() {
        let mut window = Window::new(4, 32);
        let mut sizes = Vec::new();
        for milliseconds in [300, 300, 300, 300, 5000, 5000, 300, 300] {
            sizes.push(round(&mut window, Duration::from_millis(milliseconds)).await);
        }
        assert_eq!(sizes, [4, 8, 16, 32, 32, 4, 4, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn very_quick_messages_open_the_window_beyond_the_prefetch_until_they_slow_down() {
        let mut window = Window::new(4, 32);
        let mut sizes = Vec::new();
        for milliseconds in [10, 10, 10, 10, 10, 10, 10, 10, 10, 5000, 10] {
            sizes.push(round(&mut window, Duration::from_millis(milliseconds)).await);
        }
        assert_eq!(sizes, [4, 8, 16, 32, 60, 120, 240, 400, 400, 400, 4]);
    }
}
