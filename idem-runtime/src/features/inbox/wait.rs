//! Why a message waits in the inbox for one handler, and how the table records that.

use std::time::Duration;

use crate::backend::syntax::Syntax;
use crate::features::inbox::entry::{MISSING_ROW, State};

/// Waits are capped at this length, so that the database's arithmetic cannot overflow.
pub(crate) const LONGEST: Duration = Duration::from_hours(24 * 365 * 100);

/// Why a message waits in the inbox for one handler, and for how long.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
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
    /// The `consumer` of another handler that has to process an earlier message of the key first.
    pub held_up_by: Option<String>,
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

    /// Returns the SQL expression for the time at which the wait ends.
    pub(super) fn due(&self, sql: &Syntax) -> String {
        format!("{} + {}", sql.now, self.after.min(LONGEST).as_millis())
    }

    /// Returns the error, cut to 2,000 bytes.
    pub(super) fn short_error(&self) -> Option<&str> {
        let error = self.error.as_deref()?;
        Some(&error[..error.floor_char_boundary(2000)])
    }
}
