//! Two reasons why an inbox row waits that have no `State` of their own, and how the table stores them.

/// The stored state of a row whose handler failed because a query found no row. Operators see it as [`State::Failed`].
pub(super) const MISSING_ROW: &str = "missing_row";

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
pub(super) fn holder(error: &str) -> Option<&str> {
    let (before, after) = HELD_UP_BY;
    error.strip_prefix(before)?.strip_suffix(after)
}
