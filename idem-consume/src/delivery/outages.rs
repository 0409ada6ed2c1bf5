//! Pauses a handler that has met an outage, while the other handlers go on. Only a consumer with an inbox can do that.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::consumer::control::{Impairment, Status};
use crate::delivery::decide::{LONGEST_PAUSE, RECHECK};
use crate::delivery::state::{CallState, Culprit, FailureKind};

/// The outages of one consumer's handlers.
pub(crate) struct Outages {
    status: Arc<Status>,
    by_handler: Mutex<BTreeMap<&'static str, Outage>>,
}

/// One handler's outage. It keeps the consumer unhealthy until a call of the handler gets through, or no message waits
/// for the handler.
struct Outage {
    paused_until: Instant,
    _impairment: Impairment,
}

impl Outages {
    pub(crate) fn new(status: Arc<Status>) -> Self {
        Self {
            status,
            by_handler: Mutex::default(),
        }
    }

    /// Returns whether the handler may be called now. When the pause after an outage ends, only one call is let
    /// through, and the pause is renewed. Otherwise calls to an external API that hangs would take all concurrency
    /// permits from the other handlers.
    pub(crate) fn admit(&self, handler: &str) -> bool {
        let now = Instant::now();
        match self.lock().get_mut(handler) {
            Some(outage) if outage.paused_until > now => return false,
            Some(outage) => outage.paused_until = now + LONGEST_PAUSE,
            None => {}
        }
        true
    }

    /// Whether [`admit`](Self::admit) would refuse a call.
    pub(crate) fn refuses(&self, handler: &str) -> bool {
        let outages = self.lock();
        outages
            .get(handler)
            .is_some_and(|outage| outage.paused_until > Instant::now())
    }

    pub(crate) fn contains(&self, handler: &str) -> bool {
        self.lock().contains_key(handler)
    }

    /// Begins, prolongs or ends the handler's outage, depending on how its latest call ended.
    pub(crate) fn note_call(&self, handler: &'static str, state: CallState, error: &str) {
        let CallState::Failed(failure) = state else {
            return self.end(handler);
        };
        match (failure.kind, failure.culprit) {
            // Do not treat `RowNotFound` as an outage, although the circuit breaker reports a run of such errors as
            // one. Pausing the handler would hold up the messages that write the missing rows.
            (_, Culprit::MissingRow) | (FailureKind::Error | FailureKind::Early, _) => self.end(handler),
            (FailureKind::Outage, Culprit::Other) => self.begin(handler, failure.after, error),
            (FailureKind::Outage | FailureKind::Undecided | FailureKind::InFlight, _) => self.try_again(handler),
        }
    }

    /// Pauses the handler. The pause is capped, so that one message's `Retry-After` cannot stop all other messages for
    /// long.
    fn begin(&self, handler: &'static str, pause: Duration, error: &str) {
        let paused_until = Instant::now() + pause.min(LONGEST_PAUSE);
        let error = &error[..error.floor_char_boundary(500)];
        let begin = || Outage {
            paused_until,
            _impairment: self
                .status
                .impair(format!("`{handler}` waits for an outage to end: {error}")),
        };
        self.lock().entry(handler).or_insert_with(begin).paused_until = paused_until;
    }

    /// Shortens the handler's pause, because its latest call did not show whether the outage is over.
    fn try_again(&self, handler: &str) {
        if let Some(outage) = self.lock().get_mut(handler) {
            outage.paused_until = outage.paused_until.min(Instant::now() + RECHECK);
        }
    }

    fn end(&self, handler: &str) {
        self.lock().remove(handler);
    }

    /// Ends each outage whose pause is over, if no message waits in the inbox for its handler. Only a call of the
    /// handler would end the outage otherwise, and none may ever come.
    pub(crate) fn end_idle(&self, has_copies: impl Fn(&str) -> bool) {
        self.lock()
            .retain(|handler, outage| outage.paused_until > Instant::now() || has_copies(handler));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Outage>> {
        self.by_handler.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
