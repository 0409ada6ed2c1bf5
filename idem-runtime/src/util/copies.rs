//! Describes the *copies* of messages that wait in the inbox for one handler.
//!
//! This is not part of the module `inbox`, because a consumer's loop uses it even if the inbox's feature is off.

/// The first row of a lane (the queue of one key for one handler).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstCopy {
    /// The row's id.
    pub position: i64,
    /// Whether it waits because its handler has failed, has met an outage, or has snoozed.
    pub has_failed: bool,
    /// Whether its handler last failed because a query found no row.
    pub is_row_missing: bool,
}

/// The lane for which a delayed message waits although it is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerWait {
    /// The lane's handler.
    pub handler: String,
    /// The lane's first row.
    pub first: FirstCopy,
}

/// The text before and after a handler's name in the column `error` of a row that waits for that handler.
const HELD_UP_BY: (&str, &str) = ("waits for `", "`, which has an earlier message of its key");

/// Returns the text for the column `error` of a row that waits until this other handler has processed an earlier
/// message of the same key.
#[must_use]
pub fn held_up_by(handler: &str) -> String {
    let (before, after) = HELD_UP_BY;
    format!("{before}{handler}{after}")
}

/// Returns the handler that a row waits for, if its `error` was written by [`held_up_by`].
#[cfg(feature = "outbox")]
pub(crate) fn holder(error: &str) -> Option<&str> {
    let (before, after) = HELD_UP_BY;
    error.strip_prefix(before)?.strip_suffix(after)
}
