//! How a handler's call for a message has ended.

use crate::registry::Handler;

/// How a handler has finished with a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum CallOutcome {
    /// Its body ran, and committed.
    Processed,
    /// Its body did not run, because the message was a duplicate or had an old version.
    Skipped,
    /// It gave the message up.
    Dead,
}

impl CallOutcome {
    /// The variant's name in snake case, as it is stored.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Processed => "processed",
            Self::Skipped => "skipped",
            Self::Dead => "dead",
        }
    }
}

/// A call that has ended, on its way into the table.
#[derive(Debug, Clone)]
pub struct EndedCall {
    /// The handler.
    pub handler: &'static Handler,
    /// How the call has ended.
    pub outcome: CallOutcome,
    /// The keys that it has tried to claim, in their stored form.
    pub keys: Vec<String>,
}
