//! `idem doctor` prints the findings of the library's checks.

use std::fmt::Write as _;

use idem::Backend;
use idem::doctor::Severity;
use idem::sql::FORMAT;
use serde::Serialize;

use crate::args::WindowArgs;
use crate::database::{Database, READ_CLAIMS};
use crate::failure::Failure;
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'f> {
    /// Whether no finding is an error.
    is_healthy: bool,
    findings: Vec<Finding<'f>>,
    /// The version of the tables' format that `migrate` has stored. Null if none is stored, or the user may not read
    /// it.
    format: Option<u32>,
    /// The newest format that this program knows.
    known_format: u32,
}

#[derive(Serialize)]
struct Finding<'f> {
    /// `error`, `warning` or `note`.
    severity: &'static str,
    check: &'f str,
    what: &'f str,
    remedy: &'f str,
}

const NO_WINDOWS: Finding<'static> = Finding {
    severity: "note",
    check: "windows",
    what: "the command line does not know the windows that your program's handlers declare, so it cannot tell which \
        claims should have been removed",
    remedy: "pass them as to `idem prune`: `idem doctor --retain 7d --redelivery 4d`; or call `idem::doctor` in the \
        program",
};

/// Runs `idem doctor`: checks the database, and prints each finding with its remedy. The exit code is `Code::No` if a
/// finding is an error. `windows` has the retention periods that were given as options.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, windows: &WindowArgs) -> Result<Report, Failure> {
    let report = idem::doctor::doctor_with(&database.pool, &windows.windows()?)
        .await
        .map_err(database.explain(READ_CLAIMS))?;
    let mut findings: Vec<Finding<'_>> = report
        .findings
        .iter()
        // Drop the findings about missing retention periods unless the user passed such periods as options. They are
        // normally declared in the application's code, which the command line cannot see.
        .filter(|finding| !windows.is_empty() || finding.check != "growth")
        .filter(|finding| !windows.letter_window.is_empty() || finding.check != "letter-window")
        .map(|finding| Finding {
            severity: severity(finding.severity),
            check: finding.check,
            what: &finding.what,
            remedy: &finding.remedy,
        })
        .collect();
    if windows.is_empty() {
        // Tell the user that the retention periods were not checked.
        findings.push(NO_WINDOWS);
    }

    // Start with the version of the tables' format, as `migrate` has stored it.
    let recorded = report
        .format
        .map_or("not recorded".to_owned(), |format| format.to_string());
    let mut out = format!("format: {recorded} (this program knows up to {FORMAT})\n");

    // Group the findings that share a remedy, and print the remedy once, after the last of them.
    let mut grouped: Vec<&Finding<'_>> = findings.iter().collect();
    grouped.sort_by_cached_key(|finding| {
        findings
            .iter()
            .position(|first| (first.severity, first.remedy) == (finding.severity, finding.remedy))
    });

    for (at, finding) in grouped.iter().enumerate() {
        let name = format!("{:<7}", finding.severity);
        let name = match finding.severity {
            "error" => terminal::paint(terminal::RED, &name),
            "warning" => terminal::paint(terminal::YELLOW, &name),
            _ => terminal::paint(terminal::BOLD, &name),
        };
        let what = text::shown(finding.what);
        writeln!(out, "{name} {}: {what}", finding.check).ok();
        if !finding.remedy.is_empty() && grouped.get(at + 1).is_none_or(|next| next.remedy != finding.remedy) {
            writeln!(out, "        -> {}", text::shown(finding.remedy)).ok();
        }
    }

    if report.is_healthy() {
        out.push_str(&terminal::paint(terminal::GREEN, "healthy"));
        out.push_str(match findings.len() {
            0 => ": no findings",
            _ => ": none of these is an error",
        });
    }

    let document = Document {
        is_healthy: report.is_healthy(),
        findings,
        format: report.format,
        known_format: FORMAT,
    };

    Ok(Report::new(out, &document)?.yes_if(report.is_healthy()))
}

fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Error => "error",
        Severity::Warning => "warning",
        Severity::Note => "note",
    }
}
