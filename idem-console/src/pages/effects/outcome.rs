//! The three ways to settle an effect: when each is possible, and what follows from it.

use std::fmt;

use idem::effects::{Entry, Status};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    NotDone,
    Undone,
}

impl Outcome {
    pub(super) const ALL: [Self; 3] = [Self::Done, Self::NotDone, Self::Undone];

    pub(super) fn is_possible(self, entry: &Entry) -> bool {
        match self {
            Self::Done => entry.status != Status::Applied && !entry.is_undone(),
            // In any other status, a request may still be on its way.
            Self::NotDone => matches!(entry.status, Status::Uncertain | Status::TooOld),
            Self::Undone => entry.status == Status::Stranded,
        }
    }

    /// What the visitor has found out.
    pub(super) fn finding(self, entry: &Entry) -> &'static str {
        match self {
            Self::Done if entry.result.is_some() => "It happened, but its stored result is wrong",
            Self::Done => "It happened",
            Self::NotDone => "It did not happen, and never will",
            Self::Undone => "It happened, and I have undone it",
        }
    }

    pub(super) fn consequence(self, entry: &Entry) -> &'static str {
        match self {
            Self::Done if entry.is_replaced => {
                "A newer key has replaced this one, so the handler never gets the result. The effect becomes stranded, \
                 and its message makes no further call until you have undone it."
            }
            Self::Done if entry.result.is_some() => {
                "The provider is not called again, and the handler gets your result in place of the stored one. If the \
                 letter was corrected, this also accepts the call for the new payload."
            }
            Self::Done => {
                "The provider is not called again, and the handler goes on with the result that you enter. If the call \
                 did not happen after all, it never will."
            }
            Self::NotDone => {
                "The provider is called again, with a new key. If the earlier request did act, or still does, the \
                 effect happens twice."
            }
            Self::Undone => {
                "This only records that you have undone it, for example by a refund; it undoes nothing itself. If the \
                 message is delivered or replayed after all, the provider is called again, with a new key."
            }
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "done",
            Self::NotDone => "not done",
            Self::Undone => "undone",
        })
    }
}
