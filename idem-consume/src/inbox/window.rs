//! Decides how many inbox rows a process may lease at once: those that can start now, and those that will start soon.
//!
//! No other process can take a row that this process has leased. So prefetching rows pays only for quick messages,
//! where it saves round trips.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

const SOON: Duration = Duration::from_secs(1);

/// A process may exceed its prefetch by leasing as many rows as it has finished within this time. The inbox's
/// statements cost far more for each batch than for each row, so a fast consumer needs large batches.
const RUSH: Duration = Duration::from_millis(250);

/// Even then, a process leases at most this many times its prefetch, and at most [`MOST_RUSHED`] rows. If its messages
/// suddenly become slow, other processes cannot take these rows over.
const RUSH_FACTOR: usize = 4;
const MOST_RUSHED: usize = 400;

/// Adapts the number of leased inbox rows to how fast messages finish. A row is *quick* if it is finished within a
/// second of being leased. Beyond the consumer's concurrency, the process may lease one extra row for each quick row of
/// the last second. So quick messages double the number with each fetch, and slow ones leave it at the concurrency.
pub(super) struct Window {
    capacity: usize,
    largest: usize,
    /// When each row that is still in progress was leased, by its id.
    unsettled: HashMap<i64, Row>,
    /// When each of the latest rows finished that took less than `SOON` from lease to result, oldest first.
    quick: VecDeque<Row>,
}

struct Row {
    time: Instant,
    /// The handler or the group of types that the row belongs to. Each may get a window's worth of rows.
    group: u64,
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

    pub(super) fn note_taken(&mut self, position: i64, group: u64) {
        let time = Instant::now();
        self.unsettled.insert(position, Row { time, group });
    }

    pub(super) fn note_settled(&mut self, position: i64) {
        if let Some(Row { time, group }) = self.unsettled.remove(&position)
            && time.elapsed() < SOON
        {
            let time = Instant::now();
            self.quick.push_back(Row { time, group });
        }
        if self.quick.len() > self.largest.max(MOST_RUSHED) {
            self.quick.pop_front();
        }
    }

    /// How many more rows may be leased for the groups that `counts` accepts. `resting` is the number of leased rows that
    /// need no concurrency permit at the moment, and so do not count.
    pub(super) fn room(&self, resting: usize, counts: impl Fn(u64) -> bool) -> usize {
        let reserve = self.quick_within(SOON, &counts);
        let size = self.capacity.saturating_add(reserve + resting).min(self.largest);
        let most_rushed = self.largest.saturating_mul(RUSH_FACTOR).min(MOST_RUSHED);
        let rushed = self.quick_within(RUSH, &counts).min(most_rushed);
        let unsettled = self.unsettled.values().filter(|row| counts(row.group)).count();
        size.max(rushed).saturating_sub(unsettled)
    }

    /// The groups that have rows in progress.
    pub(super) fn groups(&self) -> BTreeSet<u64> {
        self.unsettled.values().map(|row| row.group).collect()
    }

    /// Whether more rows are leased than the prefetch normally allows, because messages have been finishing very
    /// quickly.
    pub(super) fn is_rushed(&self) -> bool {
        self.unsettled.len() > self.largest
    }

    /// Counts the rows that finished within the last `time`, and took less than `SOON` from lease to result.
    fn quick_within(&self, time: Duration, counts: impl Fn(u64) -> bool) -> usize {
        let now = Instant::now();
        let first = self.quick.partition_point(|row| now - row.time >= time);
        self.quick.range(first..).filter(|row| counts(row.group)).count()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Leases as many rows as the window allows, and finishes them all after `time`. Returns their number.
    async fn round(window: &mut Window, time: Duration) -> usize {
        let room = window.room(0, |group| group == 0);
        let positions = (0..).take(room);
        positions.clone().for_each(|position| window.note_taken(position, 0));
        assert_eq!(window.room(0, |group| group == 0), 0);
        assert_eq!(window.room(1, |group| group == 0), usize::from(room < 32));
        assert_eq!(window.room(0, |group| group == 1), 4);
        assert_eq!(window.is_rushed(), room > 32);
        advance(time).await;
        positions.for_each(|position| window.note_settled(position));
        room
    }

    #[tokio::test(start_paused = true)]
    async fn more_rows_are_leased_after_quick_messages_and_fewer_after_slow_ones() {
        let mut window = Window::new(4, 32);
        let mut sizes = Vec::new();
        for milliseconds in [300, 300, 300, 300, 5000, 5000, 300, 300] {
            sizes.push(round(&mut window, Duration::from_millis(milliseconds)).await);
        }
        assert_eq!(sizes, [4, 8, 16, 32, 32, 4, 4, 8]);
    }

    #[tokio::test(start_paused = true)]
    async fn more_rows_than_the_prefetch_are_leased_while_messages_finish_very_quickly() {
        let mut window = Window::new(4, 32);
        let mut sizes = Vec::new();
        for milliseconds in [10, 10, 10, 10, 10, 10, 10, 5000, 10] {
            sizes.push(round(&mut window, Duration::from_millis(milliseconds)).await);
        }
        assert_eq!(sizes, [4, 8, 16, 32, 60, 120, 128, 128, 4]);
    }
}
