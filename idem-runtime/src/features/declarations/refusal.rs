//! The error that keeps a program with unsafe changes from starting.

use std::fmt;

use crate::error::Error;
use crate::util::finding::Report;

/// Why [`declare`](crate::declare()) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeclareError {
    /// The program could apply a message twice, or lose it. Do not take any message.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The database failed.
    #[error(transparent)]
    Database(#[from] Error),
}

/// Lets a function that returns `sqlx::Result` use `?`.
impl From<DeclareError> for sqlx::Error {
    fn from(error: DeclareError) -> Self {
        match error {
            DeclareError::Refused(refusal) => Self::Configuration(Box::new(refusal)),
            DeclareError::Database(error) => error.into(),
        }
    }
}

/// What is unsafe about a program. Its text shows the recorded and the new declarations, and how to go on.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Refusal {
    /// An error for each unsafe change, and for each handler or outbox that belongs to another namespace.
    pub report: Report,
    /// The names with which the changes can be accepted. Using another namespace's handler cannot be accepted, so that
    /// error has no name here.
    pub changes: Vec<String>,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.report.fmt(f)?;
        if !self.changes.is_empty() {
            write!(
                f,
                "\nTo start anyway, {}. That also accepts a rollback to the recorded declaration, which has the same risk.",
                how_to_accept(&self.changes)
            )?;
        }
        Ok(())
    }
}

/// Prints the same text as `Display`, because Rust prints an error that `main` returns with `Debug`.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Builds the part of a remedy that tells the user how to accept these changes.
pub(super) fn how_to_accept(changes: &[String]) -> String {
    let calls: Vec<String> = changes.iter().map(|name| format!(".accept(\"{name}\")")).collect();
    format!(
        "add `{}` to the `Service` or to `idem::declare`, or run `idem accept {}`",
        calls.concat(),
        changes.join(" ")
    )
}
