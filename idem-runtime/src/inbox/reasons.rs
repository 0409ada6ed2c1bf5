//! The reasons for a wait that the table records beyond the states that operators see.

/// The stored state of a copy whose handler failed because a query found no row. Operators see it as [`State::Failed`].
pub(super) const MISSING_ROW: &str = "missing_row";

/// The text around a handler's name in the `error` of a copy that waits for that handler.
const HELD_UP_BY: (&str, &str) = ("waits for `", "`, which has an earlier message of its key");

/// The `error` of a copy that waits for an earlier copy of this other handler.
#[must_use]
pub fn held_up_by(handler: &str) -> String {
    let (before, after) = HELD_UP_BY;
    format!("{before}{handler}{after}")
}

/// The handler that a copy waits for, if its `error` was written by [`held_up_by`].
pub(super) fn holder(error: &str) -> Option<&str> {
    let (before, after) = HELD_UP_BY;
    error.strip_prefix(before)?.strip_suffix(after)
}
