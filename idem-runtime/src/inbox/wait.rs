//! Why a handler's copy waits, and how the table records that.

use std::time::Duration;

use crate::backend::data;
use crate::backend::syntax::Syntax;
use crate::inbox::entry::State;

/// The longest wait. It keeps the database's arithmetic from overflowing.
pub(super) const LONGEST: Duration = Duration::from_hours(24 * 365 * 100);

/// The stored state of a copy whose handler has found a row missing. Operators see it as [`State::Failed`].
pub(super) const MISSING_ROW: &str = "missing_row";

/// The text around a handler's name in the `error` of a copy that waits for that handler.
const HELD_UP_BY: (&str, &str) = ("waits for `", "`, which has an earlier message of its key");

/// Why a handler's copy waits, and for how long.
#[derive(Debug, Clone)]
pub struct Wait {
    /// The reason.
    pub state: State,
    /// Whether the handler has failed because a query found no row.
    pub is_row_missing: bool,
    /// The least time until the next call.
    pub after: Duration,
    /// The number of the next attempt.
    pub attempt: u32,
    /// The last error, unless the handler was not called.
    pub error: Option<String>,
    /// Whether the later messages of its key have to wait too.
    pub holds_key: bool,
}

impl Wait {
    pub(super) fn stored_state(&self) -> &'static str {
        if self.is_row_missing {
            MISSING_ROW
        } else {
            self.state.name()
        }
    }

    pub(super) fn due(&self, sql: &Syntax) -> String {
        format!("{} + {}", sql.now, self.after.min(LONGEST).as_millis())
    }

    pub(super) fn error(&self) -> String {
        data::text_or_null(
            self.error
                .as_deref()
                .map(|text| &text[..text.floor_char_boundary(2000)]),
        )
    }
}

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
