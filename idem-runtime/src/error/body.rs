//! What the library can learn from the error that a handler's body returned.

use std::error::Error as StdError;

use crate::error::advice;
use crate::error::mark::is_snooze;
use crate::error::transient::{is_conflict, is_transient, stale};
use crate::util::codes::Stale;

/// The fields are empty if the error's type reveals nothing.
#[derive(Clone, Copy, Default)]
pub struct BodyError {
    #[cfg_attr(
        not(any(feature = "metrics", feature = "tracing")),
        allow(dead_code, reason = "only they read it")
    )]
    pub(crate) is_transient: Option<bool>,
    pub(crate) is_snooze: bool,
    pub(crate) is_conflict: bool,
    pub(crate) stale: Option<Stale>,
    pub(crate) advice: Option<&'static str>,
}

impl BodyError {
    /// Classifies an error that may borrow, and so cannot be downcast, by its source. Without a source, as behind
    /// `#[error(transparent)]`, its text is all that `is_transient` can go by too.
    pub(crate) fn from_borrowing(error: &dyn StdError) -> Self {
        match error.source() {
            Some(source) => Self::from_error(source),
            None => Self::from_error(&*Box::<dyn StdError>::from(error.to_string())),
        }
    }

    pub(crate) fn from_error(error: &(dyn StdError + 'static)) -> Self {
        Self {
            is_transient: Some(is_transient(error)),
            is_snooze: is_snooze(error),
            is_conflict: is_conflict(error),
            // Blame the connection only for an outdated prepared statement or column list. Other errors of the handler,
            // such as a broken connection, may come from another server that it uses. If they do come from this
            // connection, the next delivery fails on it in the same way, and detects the problem.
            stale: stale(error).filter(|stale| matches!(stale, Stale::Plan | Stale::Columns)),
            advice: advice::for_log(error),
        }
    }
}
