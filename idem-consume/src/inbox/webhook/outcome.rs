//! How a request to a webhook's route has ended.

/// How a request has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Accepted,
    /// The request is authentic, but it is a test event under `livemode(true)`.
    OtherMode,
    NoSignature,
    WrongSignature,
    TooOld,
    Malformed,
    TooLarge,
    Incomplete,
    /// The request looks like one of this sender's, but no route has its path.
    WrongPath,
    Busy,
    Unavailable,
}

impl Outcome {
    /// Returns the outcome's name, as used in the metrics' label and in the status that the process writes to the
    /// database.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Accepted => "accepted",
            Self::OtherMode => "other_mode",
            Self::NoSignature => "no_signature",
            Self::WrongSignature => "wrong_signature",
            Self::TooOld => "too_old",
            Self::Malformed => "malformed",
            Self::TooLarge => "too_large",
            Self::Incomplete => "incomplete",
            Self::WrongPath => "wrong_path",
            Self::Busy => "busy",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Why a request was not stored.
pub(super) struct Refusal {
    pub(super) outcome: Outcome,
    pub(super) why: String,
}

impl Refusal {
    pub(super) fn new(outcome: Outcome, why: impl Into<String>) -> Self {
        Self {
            outcome,
            why: why.into(),
        }
    }
}
