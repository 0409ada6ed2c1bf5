//! The names for a delivery's outcome and for the kinds of errors, which metrics and log events share.

use crate::error::Error;
use crate::error::body::BodyError;

/// How a delivery ended. Its name is the `outcome` in metrics and spans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Processed,
    Duplicate,
    Replayed,
    Stale,
    Snoozed,
    Failed,
    Cancelled,
    Panicked,
}

impl Ending {
    #[cfg(feature = "metrics")]
    pub(crate) const COUNT: usize = Self::Panicked as usize + 1;

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Processed => "processed",
            Self::Duplicate => "duplicate",
            Self::Replayed => "replayed",
            Self::Stale => "stale",
            Self::Snoozed => "snoozed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Panicked => "panicked",
        }
    }
}

/// The fields that describe a delivery's failure in metrics and log events.
#[derive(Clone, Copy)]
pub(crate) struct ErrorFields<'e> {
    pub(crate) kind: &'static str,
    /// Whether the failure is transient, or `None` if the library cannot tell.
    pub(crate) transient: Option<bool>,
    pub(crate) error: Option<&'e Error>,
    #[cfg_attr(not(feature = "tracing"), allow(dead_code, reason = "only the log shows it"))]
    pub(crate) advice: Option<&'static str>,
}

impl<'e> ErrorFields<'e> {
    /// Describes a failure that has no [`Error`] of the library, such as a panic.
    pub(crate) fn new(kind: &'static str, transient: Option<bool>) -> Self {
        Self {
            kind,
            transient,
            error: None,
            advice: None,
        }
    }

    pub(crate) fn from_body(error: BodyError) -> Self {
        Self {
            advice: error.advice,
            ..Self::new("body", error.is_transient)
        }
    }

    pub(crate) fn from_error(error: &'e Error) -> Self {
        let kind = match error {
            Error::InvalidKey(_) => "invalid_key",
            Error::InvalidConsumer(_) => "invalid_consumer",
            Error::InvalidVersion(_) => "invalid_version",
            Error::InvalidTime(_) => "invalid_time",
            Error::InvalidValue(_) => "invalid_value",
            Error::InvalidEvent(_) => "invalid_event",
            Error::Combination(_) => "combination",
            Error::Publisher(_) => "publisher",
            Error::Mismatch => "mismatch",
            Error::UnknownFingerprint(_) => "unknown_fingerprint",
            Error::GivenUp { .. } => "given_up",
            Error::Letter(_) => "letter",
            Error::Suspended(_) => "suspended",
            Error::EffectFailed { .. } => "effect_failed",
            Error::EffectUncertain { .. } => "effect_uncertain",
            Error::EffectTooOld { .. } => "effect_too_old",
            Error::EffectResult { .. } => "effect_result",
            Error::Expired { .. } => "expired",
            Error::TooFarAhead { .. } => "too_far_ahead",
            Error::NoDay { .. } => "no_day",
            Error::OutOfTurn { .. } => "out_of_turn",
            Error::Isolation => "isolation",
            Error::NotTried(_) => "not_tried",
            Error::Schema(_) => "schema",
            Error::Unfit { .. } => "unfit",
            Error::SharedConsumer { .. } => "shared_consumer",
            Error::InFlight(_) => "in_flight",
            Error::Aborted(_) => "aborted",
            Error::TransactionLost(_) => "transaction_lost",
            Error::ClaimCommitted { .. } => "claim_committed",
            Error::OuterTransaction(_) => "outer_transaction",
            Error::CommitUnknown(_) => "commit_unknown",
            Error::Database { .. } => "database",
        };
        Self {
            kind,
            transient: Some(error.is_transient()),
            error: Some(error),
            advice: None,
        }
    }
}
