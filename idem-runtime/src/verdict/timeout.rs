//! Counts a consumer's timeout, or a panic that it caught, as a failed attempt of the handler that was interrupted.
//!
//! An interrupted handler cannot record anything. So the loop passes the same `Received` once more, and that handler
//! records a failure instead of running its body.

use crate::error::mark::Marked;

/// The handlers with `attempts` that were called for a delivery and have not returned.
#[derive(Default)]
pub(crate) struct UnfinishedCalls {
    /// Each handler's hash of consumer and key, and whether it got as far as having a connection.
    handlers: Vec<(u64, bool)>,
    abort: Option<Abort>,
}

/// Why a handler's call ended without a result.
#[derive(Clone)]
pub(crate) enum Abort {
    /// The consumer cancelled the call, with this error.
    Timeout(String),
    /// The call panicked, with this message.
    Panic(String),
}

/// How far a handler had come when its previous call was interrupted.
pub(crate) enum Cancellation {
    /// The handler was still waiting to be allowed to run, or for the database. That is no fault of the message.
    BeforeStart,
    /// The handler had started, so the interruption counts as a failure.
    After(Abort),
}

impl Abort {
    pub(crate) fn error(&self) -> Marked {
        match self {
            Self::Timeout(error) => Marked::transient(error.clone()),
            Self::Panic(message) => Marked::panicked_with(message),
        }
    }
}

impl UnfinishedCalls {
    /// Records the timeout or the panic. Returns whether it interrupted any handler.
    pub(crate) fn abort(&mut self, abort: Abort) -> bool {
        self.abort = Some(abort);
        !self.handlers.is_empty()
    }

    pub(crate) fn was_aborted(&self) -> bool {
        self.abort.is_some()
    }

    pub(crate) fn has_panicked(&self) -> bool {
        matches!(self.abort, Some(Abort::Panic(_)))
    }

    /// Registers a call of this handler. Returns `Some` instead if its previous call was interrupted.
    pub(crate) fn called(&mut self, handler: u64) -> Option<Cancellation> {
        let earlier = self.handlers.iter().find(|(other, _)| *other == handler);
        match (earlier, &self.abort) {
            (Some((_, false)), Some(Abort::Timeout(_))) => Some(Cancellation::BeforeStart),
            (Some(_), Some(abort)) => Some(Cancellation::After(abort.clone())),
            _ => {
                self.handlers.push((handler, false));
                None
            }
        }
    }

    pub(crate) fn started(&mut self, handler: u64) {
        for (other, has_started) in &mut self.handlers {
            *has_started |= *other == handler;
        }
    }

    pub(crate) fn ended(&mut self, handler: u64) {
        self.handlers.retain(|(other, _)| *other != handler);
    }
}
