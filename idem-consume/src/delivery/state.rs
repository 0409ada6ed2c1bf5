//! Why a handler's copy waits in the inbox.

use std::time::Duration;

/// How a handler's copy of a message waits in the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) reason: WaitReason,
    /// The least time until the next call.
    pub(crate) after: Duration,
    /// The number of the next attempt.
    pub(crate) attempt: u32,
    /// Whether the later messages of its key have to wait too.
    pub(crate) holds_key: bool,
}

/// What operators see as the state of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// Nothing is wrong with the message: its handler is paused, or belongs to another version.
    Ready,
    Behind,
    Failed,
    Outage,
    Early,
    InFlight,
}

impl Wait {
    /// The wait of a copy that this process leaves to another version of the service.
    pub(crate) fn for_other_version(after: Duration, attempt: u32) -> Self {
        Self {
            reason: WaitReason::Ready,
            after,
            attempt,
            holds_key: true,
        }
    }
}
