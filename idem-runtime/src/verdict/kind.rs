//! The *verdicts*, which say what to tell the broker about a message, and their reasons.

use std::fmt;
use std::time::Duration;

/// What to tell the broker after a delivery. [`Received::verdict`](crate::Received::verdict) returns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the broker has to be told"]
pub enum Verdict {
    /// Acknowledge the message: it has taken effect, or it is stored as a dead letter.
    Acknowledge {
        /// [`Reason::Done`] or [`Reason::GivenUp`].
        reason: Reason,
    },
    /// Ask the broker to redeliver the message.
    Redeliver {
        /// How long to wait before the redelivery.
        after: Duration,
        /// With [`Reason::Outage`], other messages would fail too, so stop fetching for that long.
        reason: Reason,
    },
    /// The message will not succeed, and this delivery has **not** stored it. Send it to the broker's dead letters, or
    /// [`put`](crate::DeadLetters::put) it into the table, and only then acknowledge it.
    DeadLetter {
        /// Why the message will not succeed.
        reason: Reason,
    },
}

impl Verdict {
    /// The reason for the verdict.
    #[must_use]
    pub fn reason(self) -> Reason {
        match self {
            Self::Acknowledge { reason } | Self::Redeliver { reason, .. } | Self::DeadLetter { reason } => reason,
        }
    }
}

/// The reason for a [`Verdict`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// The message was processed, now or earlier, or is stale.
    Done,
    /// The message is in the table of dead letters, or was dropped from it.
    GivenUp,
    /// The message failed, and has attempts left.
    Failed,
    /// The delivery conflicts with another one, which may be of a different message, as in a deadlock. Or another
    /// delivery has stored a fingerprint that only a newer release can compare. This does not count as an attempt.
    InFlight,
    /// Earlier versions are still to come (`gapless`). This does not count as an attempt.
    Early,
    /// The database, or something that the body calls, is unavailable. This does not count as an attempt.
    Outage,
    /// The same message would fail again.
    Permanent,
    /// The message has used up its attempts.
    Exhausted,
    /// The message has exceeded [`Policy::max_age`](crate::Policy::max_age).
    TooOld,
    /// The message failed, and only other messages can show whether an [outage](crate::failures::Outage) is the cause.
    /// Return it to the broker, and keep fetching. This does not count as an attempt.
    Undecided,
    /// The handler has [asked to wait](crate::error::Marked::snooze). This does not count as an attempt.
    Snoozed,
}

impl Reason {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::GivenUp => "given_up",
            Self::Failed => "failed",
            Self::InFlight => "in_flight",
            Self::Early => "early",
            Self::Outage => "outage",
            Self::Permanent => "permanent",
            Self::Exhausted => "exhausted",
            Self::TooOld => "too_old",
            Self::Undecided => "undecided",
            Self::Snoozed => "snoozed",
        }
    }
}

/// Writes the variant's name in snake case, as in metrics.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
