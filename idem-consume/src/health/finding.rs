//! A warning or an error about a consumer's settings or messages.

use std::fmt;

use idem::doctor::Severity;

/// One thing that [`Consumer::doctor`](crate::Consumer::doctor) found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How serious the finding is.
    pub severity: Severity,
    /// The check's name: `broker`, `consumer`, `delivery-limit`, `id`, `inbox`, `loss`, `order`, `redelivery` or `timeout`.
    pub check: &'static str,
    /// What is wrong, and why it matters.
    pub what: String,
    /// What to do.
    pub remedy: String,
    /// Whether the finding is about what has happened to messages, and not about a setting.
    pub(crate) is_past: bool,
}

impl Finding {
    pub(crate) fn new(severity: Severity, check: &'static str, what: impl Into<String>, remedy: &str) -> Self {
        Self {
            severity,
            check,
            what: what.into(),
            remedy: remedy.to_owned(),
            is_past: false,
        }
    }

    pub(crate) fn warning(check: &'static str, what: impl Into<String>, remedy: &str) -> Self {
        Self::new(Severity::Warning, check, what, remedy)
    }

    /// The form in which a process reports the finding to the database.
    pub(crate) fn to_report(&self) -> idem::replicas::Warning {
        let mut warning = idem::replicas::Warning::default();
        warning.what.clone_from(&self.what);
        warning.remedy.clone_from(&self.remedy);
        warning
    }

    /// Logs the finding, or writes it to stderr if no subscriber would show it.
    pub(crate) fn announce(&self) {
        if tracing::event_enabled!(target: "idem", tracing::Level::WARN) {
            let finding = idem::doctor::one_line(&self.to_string());
            tracing::warn!(target: "idem", %finding, "messages are at risk");
            return;
        }
        crate::log::to_stderr(self);
    }

    /// Creates a finding about a setting under which the broker can drop unhandled messages.
    pub(crate) fn loss(severity: Severity, what: impl Into<String>, remedy: &str) -> Self {
        Self::new(severity, "loss", what, remedy)
    }

    /// Creates a finding about messages that the broker has already dropped.
    pub(crate) fn past_loss(severity: Severity, what: impl Into<String>, remedy: &str) -> Self {
        Self {
            is_past: true,
            ..Self::loss(severity, what, remedy)
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} [{}]: {}\n  remedy: {}",
            self.severity, self.check, self.what, self.remedy
        )
    }
}
