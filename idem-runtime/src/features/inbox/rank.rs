//! A row's *rank*, which the column `is_fresh` holds. A lane is in the order of its rows' ranks, and then of their ids.

/// A process has leased the row before. It stays first, even if a row with a lower id commits late.
pub(super) const TAKEN: i64 = 0;
/// No process has leased the row yet.
pub(super) const FRESH: i64 = 1;
/// The row is a timer that waits for a message which misses a row, so it lets the later messages of its key pass.
pub(super) const YIELDING: i64 = 2;

/// The condition for a delayed message that no process has [taken](TAKEN). It is `behind` once it has joined its lane.
pub(super) const IS_UNTAKEN: &str = "state IN ('delayed', 'behind') AND is_fresh > 0 AND handler = ''";
