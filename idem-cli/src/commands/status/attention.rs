//! The part of `idem status` that says what needs attention, as the console's overview does.

use std::fmt::{self, Write as _};

use idem::Backend;
use idem_console::Concern;
use serde::Serialize;

use crate::database::Database;
use crate::{terminal, text};

#[derive(Serialize)]
pub(super) struct Attention {
    attention: Vec<ConcernJson>,
    /// Whether the doctor's errors are included.
    has_doctor: bool,
}

#[derive(Serialize)]
struct ConcernJson {
    kind: &'static str,
    count: Option<u64>,
    may_be_more: bool,
    what: String,
    next_step: String,
    cause: Option<String>,
    handler: Option<String>,
    command: &'static str,
    #[serde(skip)]
    is_shown_in_status: bool,
}

impl Attention {
    /// Collects the problems that need an operator's attention. Skips the doctor's checks if the tables are large,
    /// because those read every dead letter.
    pub(super) async fn read<DB: Backend>(database: &Database<DB>, is_estimate: bool) -> Self {
        let mut concerns = idem_console::concerns(&database.pool).await;
        let mut report = None;
        // The tables are large if the claims were only estimated, or if a count stopped at its limit (`may_be_more`).
        if !is_estimate && !concerns.iter().any(|concern| concern.may_be_more) {
            report = idem::doctor(&database.pool).await.ok();
        }

        concerns.extend(report.iter().flat_map(Concern::of_report));
        let attention = concerns.into_iter().map(|concern| ConcernJson {
            kind: concern.kind,
            count: concern.count,
            may_be_more: concern.may_be_more,
            what: concern.what,
            next_step: concern.next_step,
            cause: concern.cause,
            handler: concern.handler,
            command: concern.command,
            is_shown_in_status: concern.is_shown_in_status,
        });

        Self {
            attention: attention.collect(),
            has_doctor: report.is_some(),
        }
    }

    /// Writes the section that lists each problem, with the command that shows more, its cause, and the next step.
    pub(super) fn write(&self, out: &mut String, has_live_process: bool) -> fmt::Result {
        let title = match (self.attention.is_empty(), has_live_process) {
            (true, true) => terminal::paint(terminal::GREEN, "nothing needs attention"),
            // No process reports its health, so we can only vouch for the tables.
            (true, false) => "nothing in the tables needs attention".to_owned(),
            (false, _) => terminal::paint(terminal::YELLOW, "needs attention"),
        };

        let without = if self.has_doctor {
            ""
        } else {
            " (`idem doctor` was not run)"
        };

        writeln!(out, "\n{title}{without}")?;
        for concern in &self.attention {
            let what = text::shown(&concern.what);
            let next_step = text::shown(&concern.next_step);
            if !concern.is_shown_in_status {
                writeln!(out, "  {what}: `{}`", concern.command)?;
            } else if let Some(handler) = &concern.handler {
                writeln!(out, "  {what}: `idem status --handler {}`", text::shown(handler))?;
            } else {
                writeln!(out, "  {what}")?;
            }
            if let Some(cause) = &concern.cause {
                writeln!(out, "    {}", text::shown(cause))?;
            }
            writeln!(out, "    -> {next_step}")?;
        }
        Ok(())
    }
}
