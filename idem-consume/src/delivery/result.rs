//! What a call of a handler comes to.

use futures_util::future::{BoxFuture, Shared};
use idem::Received;
use idem::internal::HealthText;
use idem::retention::Handler as Declared;

use crate::delivery::state::{Blocker, CallState};

/// Why a delivery, or one try at calling its handlers, ended early. The caller has nothing to clean up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The connection to the broker has ended or is closing, so the broker delivers the message again.
    Cancelled,
    /// The call tried to share a transaction with its key's previous message, which did not succeed. The call has to be
    /// made again later.
    Withdrawn,
}

/// A lagging handler's running call. It goes on for as long as either the message's delivery or the copy's awaits it.
#[derive(Clone)]
pub(crate) struct LaggingCall {
    pub(crate) declared: &'static Declared,
    pub(super) result: Shared<BoxFuture<'static, Result<CallResult, Interruption>>>,
}

/// What a try to call a handler has come to.
#[derive(Clone)]
pub(super) struct CallResult {
    pub(super) state: CallState,
    pub(super) error: HealthText,
    /// Whether the handler's body did not run, because the call was blocked or the message is a duplicate.
    pub(super) did_nothing: bool,
    /// Whether the error itself has chosen the retry delay.
    pub(super) asks_for_delay: bool,
    /// Whether one of the handler's effects has succeeded for this message.
    pub(super) has_done_effect: bool,
    /// The message, if the consumer has to store its dead letter.
    pub(super) letter: Option<Received>,
    /// The keys that the handler has tried to claim, if the service keeps finished messages.
    pub(super) claims: Vec<String>,
}

impl CallResult {
    pub(super) fn blocked(blocker: Blocker, why: impl Into<HealthText>) -> Self {
        Self {
            state: CallState::Blocked(blocker),
            error: why.into(),
            did_nothing: true,
            ..Self::parked()
        }
    }

    /// The call goes on as a copy in the inbox.
    pub(super) fn parked() -> Self {
        Self {
            state: CallState::Parked,
            error: HealthText::default(),
            did_nothing: false,
            asks_for_delay: false,
            has_done_effect: false,
            letter: None,
            claims: Vec::new(),
        }
    }
}
