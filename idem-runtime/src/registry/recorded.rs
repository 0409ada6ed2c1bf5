//! The retention periods that are recorded in the database for a consumer. A pruner uses no shorter period, unless it
//! is configured with one for that consumer by name.

use std::time::Duration;

use crate::registry::retain::Retain;

/// One consumer's retention periods as they are stored: milliseconds, with `i64::MAX` for forever. `None` if none is
/// declared.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[cfg_attr(feature = "declarations", derive(serde::Serialize, serde::Deserialize))]
#[allow(
    clippy::struct_field_names,
    reason = "these are the names of the attribute's arguments"
)]
pub(crate) struct RecordedWindows {
    pub(crate) retain: Option<i64>,
    pub(crate) business_retain: Option<i64>,
    pub(crate) letter_retain: Option<i64>,
}

/// Converts a retention period to its stored form.
#[cfg(feature = "declarations")]
pub(crate) fn encode(window: Retain) -> i64 {
    match window {
        Retain::For(length) => length.as_millis().try_into().unwrap_or(i64::MAX),
        Retain::Forever => i64::MAX,
    }
}

/// Converts a stored retention period back. An invalid number, zero or negative, counts as forever, so that it makes
/// the pruner remove nothing.
pub(crate) fn decode(milliseconds: i64) -> Retain {
    if milliseconds <= 0 || milliseconds == i64::MAX {
        return Retain::Forever;
    }
    Retain::For(Duration::from_millis(milliseconds.unsigned_abs()))
}
