//! Counts a consumer's timeout as a failed attempt of the handler that it cancelled.
//!
//! A cancelled handler cannot record anything. So the loop passes the same `Received` once more, and that handler
//! records a failure instead of running its body.

/// The handlers with `attempts` that were called for a delivery and have not returned.
#[derive(Default)]
pub(crate) struct UnfinishedCalls {
    /// Each handler's hash of consumer and key, and whether it got as far as having a connection.
    handlers: Vec<(u64, bool)>,
    /// The error, once the handlers have been cancelled.
    timeout: Option<String>,
}

/// How far a handler had come when a timeout cancelled its previous call.
pub(crate) enum Cancellation {
    /// The handler was still waiting to be allowed to run, or for the database. That is no fault of the message.
    BeforeStart,
    /// The handler had started, so the timeout counts as a failure with this error.
    After(String),
}

impl UnfinishedCalls {
    /// Records the timeout. Returns whether it interrupted any handler.
    pub(crate) fn time_out(&mut self, error: &str) -> bool {
        self.timeout = Some(error.to_owned());
        !self.handlers.is_empty()
    }

    pub(crate) fn has_timed_out(&self) -> bool {
        self.timeout.is_some()
    }

    /// Registers a call of this handler. Returns `Some` instead if a timeout cancelled its previous call.
    pub(crate) fn called(&mut self, handler: u64) -> Option<Cancellation> {
        let earlier = self.handlers.iter().find(|(other, _)| *other == handler);
        match (earlier, &self.timeout) {
            (Some((_, true)), Some(error)) => Some(Cancellation::After(error.clone())),
            (Some((_, false)), Some(_)) => Some(Cancellation::BeforeStart),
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
