//! One thing that needs attention.

use idem::doctor::{Report, Severity};
use idem::internal::timeout_remedy;

use crate::problem::{Problem, capitalized};

/// Something that needs attention. Backticks in its texts mark code.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Concern {
    /// `letters`, `marked_letters`, `no_replayer`, `uncertain_effects`, `too_old_effects`, `stranded_effects`,
    /// `dead_events`, `refused_events`, `no_relay`, `outbox_lag`, `inbox_outage`, `inbox_lag`, `inbox_clock`,
    /// `stalled`, `long_call`, `loss`, `no_process`, `silent_process`, `paused`, `unhandled`, `interrupted_job`, `unaccepted_change`,
    /// `unanswered_effects`, `contested_owner`, `refused_webhooks`, `route`, `handler`, `doctor` or `unreadable`.
    pub kind: &'static str,
    /// How many dead letters, effects, events or messages it is about, if that is known.
    pub count: Option<u64>,
    /// Whether counting stopped early, so that there may be more.
    pub may_be_more: bool,
    /// What is wrong.
    pub what: String,
    /// What to do next.
    pub next_step: String,
    /// The error behind it, if that is known. It may quote a message.
    pub cause: Option<String>,
    /// The `consumer` of the handler that it is about, which `idem status --handler` takes.
    pub handler: Option<String>,
    /// The command that shows more.
    pub command: &'static str,
    /// Whether `command` is `idem status`, whose own output then already has the details.
    #[doc(hidden)]
    pub is_shown_in_status: bool,
    /// The console's page that shows more, and the label of its link.
    pub(crate) page: Option<(&'static str, &'static str)>,
}

impl Concern {
    /// Returns a concern for each error among the doctor's findings.
    #[must_use]
    pub fn of_report(report: &Report) -> Vec<Self> {
        let errors = report
            .findings
            .iter()
            .filter(|finding| finding.severity == Severity::Error);
        errors
            .map(|finding| Self::new("doctor", finding.what.clone(), &finding.remedy))
            .collect()
    }

    pub(crate) fn from_problem(problem: &Problem) -> Self {
        let cause = problem.cause.as_ref().map(|cause| format!(" ({cause})"));
        let next_step = format!("{}{}", problem.remedy, cause.unwrap_or_default());
        Self::new("unreadable", problem.title.clone(), &next_step)
    }

    pub(crate) fn new(kind: &'static str, what: String, next_step: &str) -> Self {
        Self {
            kind,
            count: None,
            may_be_more: false,
            what,
            next_step: next_step.to_owned(),
            cause: None,
            handler: None,
            command: "idem doctor",
            is_shown_in_status: false,
            page: None,
        }
    }

    pub(super) fn counting(self, count: u64, may_be_more: bool) -> Self {
        let count = Some(count);
        Self {
            count,
            may_be_more,
            ..self
        }
    }

    pub(super) fn because(self, cause: Option<String>) -> Self {
        Self { cause, ..self }
    }

    /// Like [`because`](Self::because), for the error of what looks like an outage.
    pub(super) fn because_of_outage(mut self, error: Option<String>) -> Self {
        if let Some(remedy) = error.as_deref().and_then(timeout_remedy) {
            self.next_step = format!("{}. {}", capitalized(remedy), self.next_step);
        }
        self.because(error)
    }

    pub(super) fn about(self, handler: Option<&String>) -> Self {
        let handler = handler.cloned();
        Self { handler, ..self }
    }

    pub(super) fn shown_in_status(self) -> Self {
        Self {
            command: "idem status",
            is_shown_in_status: true,
            ..self
        }
    }

    pub(super) fn shown_by(self, command: &'static str, page: &'static str, label: &'static str) -> Self {
        let page = Some((page, label));
        Self { command, page, ..self }
    }
}
