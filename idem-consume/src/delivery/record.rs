//! Tracks how far each handler has got with one message, and updates that state after each call.

use std::sync::Arc;

use idem::failures::Reason;
use idem::internal::{CallOutcome, EndedCall, FirstCopy, HealthText};
use idem::{Backend, Received, Verdict};
use tokio::time::Instant;

use crate::delivery::handler::Judgement;
use crate::delivery::result::CallResult;
use crate::delivery::routing::Target;
use crate::delivery::settlement::PendingLetter;
use crate::delivery::state::{Blocker, CallState, Culprit, Failure, FailureKind};

/// The call of one handler for one message.
pub(super) struct HandlerCall<DB: Backend> {
    pub(super) target: Arc<Target<DB>>,
    state: CallState,
    /// Why the call failed, or is blocked.
    error: HealthText,
    /// When the elapsed time was last subtracted from a failed call's retry delay.
    counted_at: Instant,
    /// The message as the handler received it. Set only if the handler failed permanently without storing a dead
    /// letter, so that the consumer has to store one.
    letter: Option<Received>,
    claims: Vec<String>,
    did_nothing: bool,
    /// Another handler that has a later message of the key, and waits for this call.
    pub(super) holds_up: Option<String>,
    /// The other handler whose earlier message of the key has last blocked the call.
    pub(super) held_up_by: String,
    /// Whether that handler is paused.
    pub(super) is_behind_pause: bool,
    /// The first of the copies with the message's key that wait for this handler, at the last lookup.
    pub(super) first_copy: Option<FirstCopy>,
    /// Whether the call may move to the inbox if its handler is busy.
    pub(super) may_make_way: bool,
}

impl CallResult {
    /// Converts a handler's verdict: done, dead-lettered, or to be retried. Keeps `received` if the consumer has to store
    /// the dead letter, because the handler did not.
    pub(super) fn judged(judgement: Judgement, received: Received, claims: Vec<String>) -> Self {
        let mut error = judgement.error;
        let mut letter = None;
        let has_done_effect = !error.is_empty() && received.has_done_effect();
        let state = match judgement.verdict {
            Verdict::Acknowledge { reason: Reason::Done } => CallState::Done,
            Verdict::Acknowledge { .. } => CallState::Dead { is_stored: true },
            Verdict::DeadLetter { reason } => {
                error = received.text_of_letter(&error, reason);
                letter = Some(received);
                CallState::Dead { is_stored: false }
            }
            Verdict::Redeliver { after, reason } => CallState::Failed(Failure {
                kind: kind(reason),
                culprit: culprit(judgement.culprit),
                after,
            }),
        };
        Self {
            state,
            error: HealthText {
                full: error,
                open: judgement.open_error,
            },
            did_nothing: judgement.is_duplicate,
            asks_for_delay: judgement.asks_for_delay,
            has_done_effect,
            letter,
            claims,
        }
    }
}

impl<DB: Backend> HandlerCall<DB> {
    pub(super) fn new(target: Arc<Target<DB>>) -> Self {
        Self {
            target,
            state: CallState::Due,
            error: HealthText::default(),
            counted_at: Instant::now(),
            letter: None,
            claims: Vec::new(),
            did_nothing: false,
            holds_up: None,
            held_up_by: String::new(),
            is_behind_pause: false,
            first_copy: None,
            may_make_way: true,
        }
    }

    pub(super) fn state(&self) -> CallState {
        self.state
    }

    pub(super) fn error(&self) -> &str {
        &self.error.full
    }

    pub(super) fn error_for_health(&self) -> &HealthText {
        &self.error
    }

    /// The error that the handler itself returned. `None` unless the call failed, so also for a blocked call.
    pub(super) fn failure(&self) -> Option<&str> {
        match self.state {
            CallState::Failed(_) => Some(self.error()),
            _ => None,
        }
    }

    pub(super) fn block(&mut self, blocker: Blocker, why: impl Into<HealthText>) {
        self.state = CallState::Blocked(blocker);
        self.error = why.into();
    }

    /// Updates the state from the result of a try to call the handler.
    pub(super) fn end(&mut self, result: CallResult) {
        self.state = result.state;
        self.error = result.error;
        self.letter = result.letter;
        self.claims = result.claims;
        self.did_nothing = result.did_nothing;
        self.counted_at = Instant::now();
    }

    /// Updates the state after a try to store a copy of the message in the inbox. If that has worked, the handler is
    /// retried from the copy. Otherwise a call that only made way waits for its place after all, and the later calls
    /// wait for it in the process.
    pub(super) fn park(&mut self, is_stored: bool) {
        if is_stored {
            self.state = CallState::Parked;
        } else if matches!(self.state, CallState::Blocked(Blocker::Busy | Blocker::Sibling)) {
            self.state = CallState::Due;
            self.may_make_way = false;
        }
    }

    /// Updates the state after the message has slept. A blocked call becomes due, so that whatever blocked it is
    /// checked again. A failed call becomes due if its retry delay is over.
    pub(super) fn wake(&mut self) {
        if let CallState::Blocked(_) = self.state {
            self.state = CallState::Due;
        }
        self.count_down();
    }

    /// Subtracts the elapsed time from a failed call's retry delay, and makes the call due once the delay is over.
    /// Another handler's outage may wake the message sooner, and retrying then would use up this handler's attempts too
    /// fast.
    pub(super) fn count_down(&mut self) {
        let CallState::Failed(failure) = &mut self.state else {
            return;
        };
        let now = Instant::now();
        failure.after = failure.after.saturating_sub(now - self.counted_at);
        self.counted_at = now;
        if failure.after.is_zero() {
            self.state = CallState::Due;
        }
    }

    /// Describes the call for the table of finished messages, if the handler has finished with the message.
    pub(super) fn ended(&self) -> Option<EndedCall> {
        let outcome = match self.state {
            CallState::Done if self.did_nothing => CallOutcome::Skipped,
            CallState::Done => CallOutcome::Processed,
            CallState::Dead { .. } => CallOutcome::Dead,
            _ => return None,
        };
        Some(EndedCall {
            handler: self.target.declared?,
            outcome,
            keys: self.claims.clone(),
        })
    }

    /// Returns the dead letter that the consumer has to store, if the handler failed permanently and did not store one
    /// itself.
    pub(super) fn unstored_letter(&self) -> Option<PendingLetter> {
        Some(PendingLetter {
            received: self.letter.clone()?,
            consumer: self.target.consumer().map(str::to_owned),
            reason: self.error.full.clone(),
        })
    }
}

fn kind(reason: Reason) -> FailureKind {
    match reason {
        Reason::Outage => FailureKind::Outage,
        Reason::Undecided => FailureKind::Undecided,
        Reason::InFlight => FailureKind::InFlight,
        Reason::Early => FailureKind::Early,
        Reason::Snoozed => FailureKind::Snoozed,
        _ => FailureKind::Error,
    }
}

fn culprit(culprit: idem::internal::Culprit) -> Culprit {
    match culprit {
        idem::internal::Culprit::Database => Culprit::Database,
        idem::internal::Culprit::MissingRow => Culprit::MissingRow,
        idem::internal::Culprit::Other => Culprit::Other,
    }
}
