//! *Tombstones*: the markers on the claims of messages that were dead-lettered or discarded. They keep a late
//! redelivery from running, or from passing for a duplicate of a processed message.
//!
//! A tombstone is stored in the claim's `result` column, in a form that is not JSON, so the table needs no new column.
//! The row of a key with `version` has one tombstone for each such version. Any other dead-lettered claim gets a
//! placeholder in its column `version`, because no pruner removes a claim with a version, not even an older pruner that
//! knows nothing of tombstones.

use std::fmt;
use std::time::{Duration, SystemTime};

/// The placeholder `version` of a dead-lettered claim that has no version of its own. It keeps pruners from removing
/// the claim.
pub(crate) const PINNED: i64 = i64::MAX;

/// The mark on the claim of a message that was dead-lettered or discarded. It is public for the command line.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tombstone {
    pub version: Option<i64>,
    pub is_discarded: bool,
    pub attempts: u32,
    /// When the first attempt was counted, in milliseconds since 1970.
    pub first_at: i64,
}

impl Tombstone {
    /// Parses the tombstones in a claim's `result`. Returns none if the column holds a handler's value.
    #[must_use]
    pub fn all(result: &[u8]) -> Vec<Self> {
        let entries = result
            .strip_prefix(b"!")
            .and_then(|entries| str::from_utf8(entries).ok());
        entries.unwrap_or_default().split('!').filter_map(Self::parse).collect()
    }

    fn parse(entry: &str) -> Option<Self> {
        let mut fields = entry.split(':');
        Some(Self {
            version: fields.next()?.parse().ok(),
            is_discarded: fields.next()? == "discarded",
            attempts: fields.next()?.parse().ok()?,
            first_at: fields.next()?.parse().ok()?,
        })
    }

    /// Whether the version `later` has to wait for this tombstone's dead letter: the letter still exists, and its
    /// version lies between the last `applied` version and `later`.
    pub(crate) fn holds_up(&self, applied: Option<i64>, later: i64) -> bool {
        !self.is_discarded && applied < self.version && self.version < Some(later)
    }
}

/// Writes the stored form. The SQL that claims a version searches for `!VERSION:`, so that prefix must not change.
impl fmt::Display for Tombstone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let version = self.version.map_or_default(|version| version.to_string());
        let state = if self.is_discarded { "discarded" } else { "given_up" };
        write!(f, "!{version}:{state}:{}:{}", self.attempts, self.first_at)
    }
}

/// Converts milliseconds since 1970 to a `SystemTime`. A number that is out of range gives the start of 1970.
pub(crate) fn time_of(milliseconds: i64) -> SystemTime {
    let since = Duration::from_millis(milliseconds.max(0).unsigned_abs());
    SystemTime::UNIX_EPOCH
        .checked_add(since)
        .unwrap_or(SystemTime::UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_parsed_from_their_stored_form_but_not_from_a_json_string() {
        let stored = "!:given_up:5:1700000000000!-3:discarded:0:1";
        let all = Tombstone::all(stored.as_bytes());
        assert_eq!((all[0].version, all[1].version), (None, Some(-3)));
        assert_eq!(all.iter().map(ToString::to_string).collect::<String>(), stored);
        assert_eq!(Tombstone::all(format!("{stored:?}").as_bytes()), []);
    }
}
