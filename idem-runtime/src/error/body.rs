//! What the library can learn from the error that a handler's body returned.

use std::error::Error as StdError;

use crate::error::advice;
use crate::error::transient::{is_transient, stale};
use crate::util::codes::Stale;

/// The fields are `None` if the error's type reveals nothing.
#[derive(Clone, Copy, Default)]
pub struct BodyError {
    #[cfg_attr(
        not(any(feature = "metrics", feature = "tracing")),
        allow(dead_code, reason = "only they read it")
    )]
    pub(crate) is_transient: Option<bool>,
    pub(crate) stale: Option<Stale>,
    pub(crate) advice: Option<&'static str>,
}

impl BodyError {
    /// An error that has no source, and whose own type says nothing.
    pub(crate) const WITHOUT_CAUSE: Self = Self {
        is_transient: Some(false),
        stale: None,
        advice: Some(advice::NO_CAUSE),
    };

    pub(crate) fn from_error(error: &(dyn StdError + 'static)) -> Self {
        Self {
            is_transient: Some(is_transient(error)),
            // Blame the connection only for an outdated prepared statement or column list. Other errors of the handler,
            // such as a broken connection, may come from another server that it uses. If they do come from this
            // connection, the next delivery fails on it in the same way, and detects the problem.
            stale: stale(error).filter(|stale| matches!(stale, Stale::Plan | Stale::Columns)),
            advice: advice::for_log(error),
        }
    }
}
