//! Tracks how far each handler has got with one message, and updates that state after each call.

use std::sync::Arc;

use idem::failures::{self, Reason};
use idem::{Backend, Received, Verdict};
use tokio::time::Instant;

use crate::delivery::handler::Judgement;
use crate::delivery::routing::Target;
use crate::delivery::settlement::PendingLetter;
use crate::delivery::state::{Blocker, CallState, Culprit, Failure, FailureKind};

/// The call of one handler for one message.
pub(super) struct HandlerCall<DB: Backend> {
    pub(super) target: Arc<Target<DB>>,
    state: CallState,
    /// Why the call failed, or is blocked.
    error: String,
    /// When the elapsed time was last subtracted from a failed call's retry delay.
    counted_at: Instant,
    /// The message as the handler received it. Set only if the handler failed permanently without storing a dead
    /// letter, so that the consumer has to store one.
    letter: Option<Received>,
    /// Another handler that has a later message of the key, and waits for this call.
    pub(super) holds_up: Option<String>,
}

impl<DB: Backend> HandlerCall<DB> {
    pub(super) fn new(target: Arc<Target<DB>>) -> Self {
        Self {
            target,
            state: CallState::Due,
            error: String::new(),
            counted_at: Instant::now(),
            letter: None,
            holds_up: None,
        }
    }

    pub(super) fn state(&self) -> CallState {
        self.state
    }

    pub(super) fn error(&self) -> &str {
        &self.error
    }

    /// The error that the handler itself returned. `None` unless the call failed, so also for a blocked call.
    pub(super) fn failure(&self) -> Option<&str> {
        match self.state {
            CallState::Failed(_) => Some(&self.error),
            _ => None,
        }
    }

    pub(super) fn block(&mut self, blocker: Blocker, why: impl Into<String>) {
        self.state = CallState::Blocked(blocker);
        self.error = why.into();
    }

    /// Updates the state from the handler's result: done, dead-lettered, or to be retried. Keeps `received` if the
    /// consumer has to store the dead letter, because the handler did not.
    pub(super) fn end(&mut self, mut judgement: Judgement, received: Received) {
        self.state = match judgement.verdict {
            Verdict::Acknowledge { reason: Reason::Done } => CallState::Done,
            Verdict::Acknowledge { .. } => CallState::Dead { is_stored: true },
            Verdict::DeadLetter { reason } => {
                judgement.error = received.text_of_letter(&judgement.error, reason);
                self.letter = Some(received);
                CallState::Dead { is_stored: false }
            }
            Verdict::Redeliver { after, reason } => CallState::Failed(Failure {
                kind: kind(reason),
                culprit: culprit(judgement.culprit),
                after,
            }),
        };
        self.error = judgement.error;
        self.counted_at = Instant::now();
    }

    /// Ends the call, because the inbox now has a copy of the message from which the handler is retried.
    pub(super) fn park(&mut self) {
        self.state = CallState::Parked;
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

    /// Returns the dead letter that the consumer has to store, if the handler failed permanently and did not store one
    /// itself.
    pub(super) fn unstored_letter(&self) -> Option<PendingLetter> {
        Some(PendingLetter {
            received: self.letter.clone()?,
            consumer: self.target.consumer().map(str::to_owned),
            reason: self.error.clone(),
        })
    }
}

fn kind(reason: Reason) -> FailureKind {
    match reason {
        Reason::Outage => FailureKind::Outage,
        Reason::Undecided => FailureKind::Undecided,
        Reason::InFlight => FailureKind::InFlight,
        Reason::Early => FailureKind::Early,
        _ => FailureKind::Error,
    }
}

fn culprit(culprit: failures::Culprit) -> Culprit {
    match culprit {
        failures::Culprit::Database => Culprit::Database,
        failures::Culprit::MissingRow => Culprit::MissingRow,
        failures::Culprit::Other => Culprit::Other,
    }
}
