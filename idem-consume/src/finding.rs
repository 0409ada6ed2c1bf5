use std::fmt;

use idem::doctor::Severity;

/// One thing that [`Consumer::doctor`](crate::Consumer::doctor) found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How bad it is.
    pub severity: Severity,
    /// The check's name: `broker`, `consumer`, `delivery-limit`, `loss` or `redelivery`.
    pub check: &'static str,
    /// What is wrong, and why it matters.
    pub what: String,
    /// What to do.
    pub remedy: String,
}

impl Finding {
    /// A way in which the broker drops messages that nobody has handled.
    pub(crate) fn loss(severity: Severity, what: String, remedy: &str) -> Self {
        Self {
            severity,
            check: "loss",
            what,
            remedy: remedy.to_owned(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            severity,
            check,
            what,
            remedy,
        } = self;
        write!(f, "{severity} [{check}]: {what}\n  remedy: {remedy}")
    }
}
