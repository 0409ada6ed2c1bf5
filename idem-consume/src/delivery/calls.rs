//! The calls of one message's handlers: each one's state, and how it changes.

use std::sync::Arc;

use idem::failures::{self, Reason};
use idem::{Backend, Received, Verdict};
use tokio::time::Instant;

use crate::delivery::handler::Judged;
use crate::delivery::routing::Target;
use crate::delivery::settlement::Unstored;
use crate::delivery::state::{Blocker, CallState, Culprit, Failure, FailureKind};

/// The call of one handler for one message.
pub(super) struct HandlerCall<DB: Backend> {
    pub(super) target: Arc<Target<DB>>,
    state: CallState,
    /// Why the call has failed, or is blocked.
    error: String,
    /// When the delay of a failed call was last counted down.
    counted_at: Instant,
    /// What the handler was given, if the loop has to store its dead letter.
    letter: Option<Received>,
}

impl<DB: Backend> HandlerCall<DB> {
    pub(super) fn new(target: Arc<Target<DB>>) -> Self {
        Self {
            target,
            state: CallState::Due,
            error: String::new(),
            counted_at: Instant::now(),
            letter: None,
        }
    }

    pub(super) fn state(&self) -> CallState {
        self.state
    }

    pub(super) fn error(&self) -> &str {
        &self.error
    }

    /// The error that the handler itself has returned. A blocked handler has none.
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

    /// Takes the handler's verdict on what it has received.
    pub(super) fn end(&mut self, judged: Judged, received: Received) {
        self.state = match judged.verdict {
            Verdict::Acknowledge { reason: Reason::Done } => CallState::Done,
            Verdict::Acknowledge { .. } => CallState::Dead { is_stored: true },
            Verdict::DeadLetter { .. } => {
                self.letter = Some(received);
                CallState::Dead { is_stored: false }
            }
            Verdict::Redeliver { after, reason } => CallState::Failed(Failure {
                kind: kind(reason),
                culprit: culprit(judged.culprit),
                after,
            }),
        };
        self.error = judged.error;
        self.counted_at = Instant::now();
    }

    /// Notes that the inbox has a copy for the handler.
    pub(super) fn park(&mut self) {
        self.state = CallState::Parked;
    }

    /// Notes that the message has slept, so whatever has blocked the call has to be checked again.
    pub(super) fn wake(&mut self) {
        if let CallState::Blocked(_) = self.state {
            self.state = CallState::Due;
        }
        self.count_down();
    }

    /// Makes a failed call due if its delay has passed. The delay holds even if another handler's outage wakes the message
    /// sooner, which would otherwise use up this handler's attempts.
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

    /// The handler's dead letter, if it has failed for good and has not stored one itself.
    pub(super) fn unstored_letter(&self) -> Option<Unstored> {
        Some(Unstored {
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
