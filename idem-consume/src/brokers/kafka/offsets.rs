//! A partition's offsets: which may be committed, and how far the client is behind the end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The broker's default for `transaction.max.timeout.ms`.
const LONGEST_TRANSACTION: Duration = Duration::from_mins(15);

/// A partition's records that have started and are not committed. The window numbers records consecutively as they
/// start, because offsets have holes: compaction removes records, and transaction markers take up offsets too.
#[derive(Default)]
pub(super) struct Window {
    /// The number of the first record, which is how many have been committed.
    first: u64,
    /// Each record's offset, and whether it is done.
    records: VecDeque<(i64, bool)>,
    /// How many records are done without a gap, from the first on.
    prefix: usize,
    /// The highest number of any record that is done.
    furthest: u64,
    /// Since when the oldest unfinished record has had finished records behind it. `None` if it has none.
    pub(super) overtaken_since: Option<Instant>,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn next_number(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Adds a record to the window, and returns the number to pass to `finish`.
    pub(super) fn start(&mut self, offset: i64) -> u64 {
        let number = self.next_number();
        self.records.push_back((offset, false));
        number
    }

    /// Marks a record as done. Returns the length of the prefix: the unbroken run of done records at the window's
    /// start.
    pub(super) fn finish(&mut self, number: u64) -> usize {
        let index = number
            .checked_sub(self.first)
            .and_then(|index| usize::try_from(index).ok());
        if let Some((_, is_done)) = index.and_then(|index| self.records.get_mut(index)) {
            *is_done = true;
        }
        while let Some((_, true)) = self.records.get(self.prefix) {
            self.prefix += 1;
            self.overtaken_since = None;
        }
        self.furthest = self.furthest.max(number);
        if self.furthest > self.first + self.prefix as u64 {
            self.overtaken_since.get_or_insert_with(Instant::now);
        }
        self.prefix
    }

    /// Returns how many records can be committed, and the offset to commit, which is one past the last of them. Returns
    /// `None` while the first record is not done.
    pub(super) fn committable(&self) -> Option<(usize, i64)> {
        let (last, _) = self.records.get(self.prefix.checked_sub(1)?)?;
        Some((self.prefix, last + 1))
    }

    /// Removes this many records from the window's start, after the broker confirmed their commit.
    pub(super) fn committed(&mut self, records: usize) {
        self.records.drain(..records);
        self.prefix -= records;
        self.first += records as u64;
    }

    /// Removes the done records at the window's start whose numbers are below `number`, without committing them.
    pub(super) fn discard_before(&mut self, number: u64) {
        let records = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.committed(records.min(self.prefix));
    }
}

/// How far the client is behind the end of a partition. The client's end-of-partition events count too, because offsets
/// alone would show a lag where only holes are left.
#[derive(Default)]
pub(super) struct Lag {
    /// Everything before this offset has been received. `None` until the client has shown where it is.
    reached: Option<i64>,
    /// The partition's end offset, as the probe last fetched it.
    end: i64,
    /// Whether the client reported the end of the partition since its last record, and since `end` was updated.
    has_met_end: bool,
    transaction: Option<OpenTransaction>,
    /// How long the longest transaction was open, among those that have ended.
    longest_transaction: Duration,
}

/// A producer's transaction that is neither committed nor aborted. The broker withholds all records from its first one
/// on.
struct OpenTransaction {
    first_offset: i64,
    high_watermark: i64,
    since: Instant,
}

impl Lag {
    /// Records that the client received everything before the offset `next`.
    pub(super) fn note_position(&mut self, next: i64) {
        self.reached = Some(next);
        self.has_met_end = false;
    }

    /// Records an end-of-partition event from the client.
    pub(super) fn note_meeting_end(&mut self) {
        self.has_met_end = true;
    }

    /// Records the end offset that the broker reported. If the client had reached the end, only holes lie before that
    /// offset.
    pub(super) fn note_end(&mut self, end: i64) {
        self.end = end;
        if std::mem::take(&mut self.has_met_end) {
            self.reached = self.reached.max(Some(end));
        }
    }

    /// Detects an open transaction from the watermarks of the last fetch response: one is open if the last stable
    /// offset is below the high watermark. Both are negative before the first response.
    pub(super) fn note_watermarks(&mut self, last_stable: i64, high_watermark: i64) {
        let ended = self.transaction.take_if(|open| open.first_offset != last_stable);
        if let Some(ended) = ended {
            self.longest_transaction = self.longest_transaction.max(ended.since.elapsed());
        }
        let same = self.transaction.take();
        if (0..high_watermark).contains(&last_stable) {
            self.transaction = Some(OpenTransaction {
                first_offset: last_stable,
                high_watermark,
                since: same.map_or_else(Instant::now, |same| same.since),
            });
        }
    }

    /// How many offsets an open transaction withholds.
    pub(super) fn withheld(&self) -> u64 {
        let transaction = self.transaction.as_ref();
        transaction.map_or(0, |open| open.high_watermark.abs_diff(open.first_offset))
    }

    /// Returns the first offset of a transaction that seems abandoned, if the client has received every record before
    /// it. Some healthy producers commit only once a minute, or less often. So a transaction gets twice `stall_after`,
    /// or twice as long as the longest earlier one took.
    pub(super) fn blocking_transaction(&self, stall_after: Duration) -> Option<i64> {
        let open = self.transaction.as_ref()?;
        let usual = (self.longest_transaction * 2).min(LONGEST_TRANSACTION);
        if open.since.elapsed() >= stall_after.saturating_mul(2).max(usual) && self.offsets() == 0 {
            Some(open.first_offset)
        } else {
            None
        }
    }

    pub(super) fn forget_position(&mut self) {
        self.reached = None;
    }

    /// Returns how many offsets lie between the client's position and the partition's end.
    pub(super) fn offsets(&self) -> u64 {
        if self.has_met_end {
            return 0;
        }
        let behind = self.end.saturating_sub(self.reached.unwrap_or(0));
        u64::try_from(behind).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Lag, Window};

    #[test]
    fn the_lag_is_zero_once_all_records_are_read_even_if_the_end_offset_is_higher() {
        let mut lag = Lag::default();
        lag.note_end(10);
        assert_eq!(lag.offsets(), 10);
        lag.note_position(7);
        assert_eq!(lag.offsets(), 3);
        lag.note_meeting_end();
        assert_eq!(lag.offsets(), 0);
        lag.note_end(10);
        assert_eq!(lag.offsets(), 0);
        lag.note_end(12);
        assert_eq!(lag.offsets(), 2);
        lag.note_position(20);
        assert_eq!(lag.offsets(), 0);
    }

    #[test]
    fn a_transaction_is_abandoned_only_if_it_is_open_for_much_longer_than_earlier_ones() {
        let seconds = Duration::from_secs;
        let open_for = |lag: &mut Lag, offset: i64, time: Duration| {
            lag.note_watermarks(offset, offset + 5);
            if let Some(open) = &mut lag.transaction {
                open.since -= time;
            }
            lag.blocking_transaction(seconds(1))
        };
        let mut lag = Lag::default();
        assert_eq!(open_for(&mut lag, 0, seconds(1)), None);
        assert_eq!(open_for(&mut lag, 5, seconds(3)), Some(5));
        assert_eq!(open_for(&mut lag, 10, seconds(3)), None);
        assert_eq!(open_for(&mut lag, 10, seconds(4)), Some(10));
    }

    #[test]
    fn the_offsets_of_a_replaced_log_are_never_committed() {
        let mut window = Window::default();
        let numbers = [100, 101, 0].map(|offset| window.start(offset));
        for (number, expected) in numbers.into_iter().zip([None, None, Some((1, 1))]) {
            window.finish(number);
            window.discard_before(2);
            assert_eq!(window.committable(), expected);
        }
    }

    /// Tries all 120 orders in which five records can finish, with and without a commit after each record.
    #[test]
    fn the_committed_offset_never_passes_an_unfinished_record_in_any_finishing_order() {
        const OFFSETS: [i64; 5] = [3, 4, 9, 10, 70];
        for (mut choices, commits) in (0..120).flat_map(|choices| [(choices, false), (choices, true)]) {
            let mut window = Window::default();
            let mut left: Vec<_> = OFFSETS.iter().map(|&offset| (window.start(offset), offset)).collect();
            let mut committed = None;
            while !left.is_empty() {
                let index = choices % left.len();
                choices /= left.len();
                window.finish(left.remove(index).0);
                if let Some((records, offset)) = window.committable() {
                    committed = Some(offset);
                    window.committed(if commits { records } else { 0 });
                }
                let head = left.first().map_or(i64::MAX, |(_, offset)| *offset);
                let last_done = OFFSETS.iter().rfind(|offset| **offset < head);
                assert_eq!(committed, last_done.map(|offset| offset + 1));
            }
            assert_eq!(window.len(), if commits { 0 } else { 5 });
        }
    }
}
