//! Decides which findings keep a service from starting.

use std::fmt::Display;

use idem::Backend;
use idem::doctor::Severity;

use crate::error::Error;
use crate::health::finding::Finding;
use crate::service::builder::Settings;
use crate::service::health::Monitor;

/// Decides which findings of the startup checks keep a service from starting.
#[derive(Clone)]
pub(in crate::service) struct Judge {
    waived: Vec<String>,
    pub(super) monitor: Monitor,
}

impl Judge {
    pub(in crate::service) fn new<DB: Backend>(settings: &Settings<DB>) -> Self {
        Self {
            waived: settings.waived.clone(),
            monitor: settings.monitor.clone(),
        }
    }

    pub(super) fn waives(&self, check: &str) -> bool {
        self.waived.iter().any(|waived| waived == check)
    }

    /// Warns of a finding, unless its check is waived.
    pub(in crate::service) fn warn(&self, finding: &Finding) {
        if self.waives(finding.check) {
            self.note(finding);
        } else {
            self.monitor.warn(finding);
        }
    }

    /// Shows a finding in the health, without a warning in the log.
    pub(in crate::service) fn note(&self, finding: &Finding) {
        self.monitor.add_finding(finding.to_string(), false);
    }

    /// Fails with all findings that are errors and are not waived, and shows the other findings in the health. Each
    /// item is a check's name, the severity, and the finding.
    pub(in crate::service) fn judge(
        &self,
        findings: impl Iterator<Item = (&'static str, Severity, impl Display)>,
    ) -> Result<(), Error> {
        let mut refusals = Vec::new();
        for (check, severity, finding) in findings {
            let severity = if self.waives(check) { Severity::Note } else { severity };
            if severity == Severity::Error {
                refusals.push(format!("{finding}\n  to start anyway: `waive(\"{check}\")`"));
            } else {
                self.monitor
                    .add_finding(finding.to_string(), severity == Severity::Warning);
            }
        }
        if refusals.is_empty() {
            return Ok(());
        }
        Err(Error::Settings(format!(
            "the service failed to start:\n{}",
            refusals.join("\n")
        )))
    }
}

/// Downgrades an error about a past event to a warning, because refusing to start would not fix it.
pub(super) fn at_start(severity: Severity, is_past: bool) -> Severity {
    if is_past && severity == Severity::Error {
        Severity::Warning
    } else {
        severity
    }
}
