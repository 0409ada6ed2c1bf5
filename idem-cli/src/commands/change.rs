//! Takes a plan for many rows through its steps: shows it, asks, applies it, and says what has become of its rows.

use idem::Backend;
use idem::operator::{Applied, Change, Disposition};
use indicatif::ProgressBar;
use serde::Serialize;

use crate::commands::action::{self, Outcome, actions, explain};
use crate::commands::shared::{TableAccess, confirm};
use crate::failure::Failure;
use crate::report::Report;
use crate::{terminal, text};

/// The options of a command, and its own words for a plan.
pub(super) struct Request {
    pub(super) dry_run: bool,
    pub(super) yes: bool,
    /// Describes the selected rows or, if there are none, says so.
    pub(super) selection: String,
    /// Lines that follow the consequences, each after a line break.
    pub(super) notes: String,
}

/// What a command has come to.
#[derive(Default)]
pub(super) struct Ending {
    pub(super) text: String,
    /// `None` if nothing was selected, and after a dry run.
    pub(super) applied: Option<Applied>,
    is_success: bool,
}

impl Ending {
    pub(super) fn count(&self, disposition: Disposition) -> u64 {
        self.applied.as_ref().map_or(0, |applied| applied.count(disposition))
    }

    pub(super) fn outcome(&self) -> Outcome {
        self.applied.as_ref().map_or_default(Outcome::from)
    }

    /// The exit code is `Code::No` if nothing was selected, or a row was skipped.
    pub(super) fn report(self, document: &impl Serialize) -> Result<Report, Failure> {
        Ok(Report::new(self.text, document)?.yes_if(self.is_success))
    }
}

pub(super) async fn run<DB: Backend, T>(
    table: &TableAccess<'_, DB, T>,
    plan: &impl Change,
    request: Request,
) -> Result<Ending, Failure> {
    let preview = plan.preview();
    if preview.selected == 0 {
        terminal::note(request.selection + &request.notes);
        return Ok(Ending::default());
    }

    let count = |rows| text::count(rows, preview.noun, &format!("{}s", preview.noun));
    let selected = count(preview.selected);
    let done = preview.done;
    let consequences = action::sentences(&preview.consequences, &preview.warnings);
    let preface = format!("{}\n\n{consequences}{}", request.selection.trim_end(), request.notes);
    if request.dry_run {
        return Ok(Ending {
            text: format!("{preface}\n{selected} would be {done}; nothing was changed (--dry-run)"),
            applied: None,
            is_success: true,
        });
    }
    if !request.yes {
        let preposition = if preview.deletes { "from" } else { "in" };
        let question = format!("{} {selected} {preposition} {}?", preview.verb, table.database.target);
        confirm("this command asks for confirmation", &preface, &question, done)?;
    }

    let bar = ProgressBar::new(preview.selected);
    let mut progress = |items: &[(i64, Disposition)]| bar.inc(items.len() as u64);
    let applied = plan.apply(&actions(table.database), &mut progress).await;
    bar.finish_and_clear();
    let applied = applied.map_err(explain(table.explain_half_way(done), &[]))?;

    let changed = applied.count(Disposition::Done);
    let mut text = format!("{done} {}{}", count(changed), action::notes(&applied, count));
    // With `--yes`, no prompt has shown the plan.
    if request.yes && changed > 0 {
        text = format!("{preface}\n{text}");
    }
    Ok(Ending {
        text,
        // Another process may have stopped the change before it reached every row.
        is_success: applied.is_complete() && applied.items.len() as u64 == preview.selected,
        applied: Some(applied),
    })
}
