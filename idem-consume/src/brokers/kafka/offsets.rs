//! A partition's offsets: which may be committed, and how far the client is behind the end.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The records that have started and are not committed. Records are numbered as they are received, because offsets have
/// holes: compaction removes records, and the markers of transactions take offsets too.
#[derive(Default)]
pub(super) struct Window {
    /// The number of the first record, which is how many have been committed.
    first: u64,
    /// Each record's offset, and whether it is done.
    records: VecDeque<(i64, bool)>,
    /// How many records are done without a gap, from the first on.
    prefix: usize,
    /// The number of the last record that is done. Numbers count records in their order, and are not offsets.
    furthest: u64,
    /// Since when later records have been done before the first one that is not.
    pub(super) overtaken_since: Option<Instant>,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    pub(super) fn next_number(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Returns the record's number.
    pub(super) fn start(&mut self, offset: i64) -> u64 {
        let number = self.next_number();
        self.records.push_back((offset, false));
        number
    }

    /// Returns the length of the prefix, which is the run of done records at the window's start.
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

    /// The length of the prefix, and the offset to commit for it: that of the next record to read.
    pub(super) fn committable(&self) -> Option<(usize, i64)> {
        let (last, _) = self.records.get(self.prefix.checked_sub(1)?)?;
        Some((self.prefix, last + 1))
    }

    /// Makes room, once the broker has confirmed the commit of this many records.
    pub(super) fn committed(&mut self, records: usize) {
        self.records.drain(..records);
        self.prefix -= records;
        self.first += records as u64;
    }

    /// Makes room without a commit, for the records of the prefix that are numbered below this.
    pub(super) fn discard_before(&mut self, number: u64) {
        let records = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.committed(records.min(self.prefix));
    }
}

/// How far the client is behind the end of a partition. Offsets alone would show a lag where only holes are left, so
/// the client's report that it has reached the end counts too.
#[derive(Default)]
pub(super) struct Lag {
    /// Everything before this offset has been received. `None` until the client has shown where it is.
    reached: Option<i64>,
    end: i64,
    /// Whether the client has met the end since `end` was asked for.
    has_met_end: bool,
    transaction: Option<OpenTransaction>,
}

/// A producer's transaction that is neither committed nor aborted. The broker withholds all records from its first one on.
struct OpenTransaction {
    first_offset: i64,
    high_watermark: i64,
    since: Instant,
}

impl Lag {
    pub(super) fn note_position(&mut self, next: i64) {
        (self.reached, self.has_met_end) = (Some(next), false);
    }

    pub(super) fn note_meeting_end(&mut self) {
        self.has_met_end = true;
    }

    pub(super) fn note_end(&mut self, end: i64) {
        self.end = end;
        if std::mem::take(&mut self.has_met_end) {
            self.reached = self.reached.max(Some(end));
        }
    }

    /// Takes the offsets from the last answer to a fetch. They are negative until there has been one.
    pub(super) fn note_watermarks(&mut self, last_stable: i64, high_watermark: i64) {
        let earlier = self.transaction.take();
        if (0..high_watermark).contains(&last_stable) {
            let same = earlier.filter(|earlier| earlier.first_offset == last_stable);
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

    /// The first offset of a transaction that has been open for this long, once all records before it have been received.
    pub(super) fn blocking_transaction(&self, time: Duration) -> Option<i64> {
        let open = self.transaction.as_ref()?;
        if open.since.elapsed() >= time && self.offsets() == 0 {
            Some(open.first_offset)
        } else {
            None
        }
    }

    pub(super) fn forget_position(&mut self) {
        self.reached = None;
    }

    pub(super) fn offsets(&self) -> u64 {
        let behind = self.end.saturating_sub(self.reached.unwrap_or(0));
        u64::try_from(behind).ok().filter(|_| !self.has_met_end).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::{Lag, Window};

    #[test]
    fn records_count_and_holes_at_the_end_do_not() {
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
    fn the_offsets_of_a_replaced_log_are_never_committed() {
        let mut window = Window::default();
        let numbers = [100, 101, 0].map(|offset| window.start(offset));
        for (number, expected) in numbers.into_iter().zip([None, None, Some((1, 1))]) {
            window.finish(number);
            window.discard_before(2);
            assert_eq!(window.committable(), expected);
        }
    }

    /// All 120 orders of five records, with and without a commit after each.
    #[test]
    fn only_a_prefix_is_committed_whatever_the_order_and_the_holes() {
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
