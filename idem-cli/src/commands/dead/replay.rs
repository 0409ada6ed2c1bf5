//! `idem dead replay` marks dead letters for replay. A running service then delivers them again.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use idem::Backend;
use idem::failures::MAX_LETTER_BYTES;
use idem::operator::{Applied, Disposition, LetterAction, ObjectionKind};
use serde::Serialize;

use super::jobs;
use super::letters::{Letters, count, note_unmatched};
use super::list::{self, GroupJson};
use crate::args::ReplayArgs;
use crate::commands::action::{self, Hints, Outcome, actions, explain};
use crate::commands::shared::confirm;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Default, Serialize)]
struct Document<'g> {
    dry_run: bool,
    selected: u64,
    marked: u64,
    rate: Option<u32>,
    groups: Vec<GroupJson<'g>>,
    /// The ids of the selected dead letters whose message has an effect (a call to an external API) that was since
    /// undone.
    undone: &'g [i64],
    #[serde(flatten)]
    outcome: Outcome,
}

const WORKER: &str = "Your program's `Service` or `idem::DeadLetters::worker` replays marked dead letters.\n`idem \
    dead groups --state replay` shows what is still pending.";

const NAME_A_FILE: &str = "name a file with the corrected payload, or `-` for stdin";

/// Runs `idem dead replay`: marks the selected dead letters, which a running service then delivers again. With
/// `--payload`, it first replaces the payload of a single one. The exit code is `Code::No` if none matches, or if some
/// were skipped.
pub(super) async fn run<DB: Backend>(letters: &Letters<'_, DB>, args: &ReplayArgs) -> Result<Report, Failure> {
    let change = &args.change;
    let payload = args.payload.as_deref().map(read).transpose()?;

    // Plan the replay, which changes nothing yet. `groups` summarizes the selection by error, and `document` is the
    // output for `--json`.
    let actions = actions(letters.database);
    let filter = letters.filter(&change.filter);
    let plan = actions
        .plan_letters(LetterAction::Replay(args.rate), &filter, usize::MAX)
        .await;
    let plan = plan.map_err(explain(letters.explain(), &[]))?;
    let groups = letters.table.groups(&filter).await.map_err(letters.explain())?;
    let mut document = Document {
        dry_run: change.dry_run,
        selected: plan.selected(),
        rate: args.rate,
        groups: groups.iter().map(GroupJson::from).collect(),
        undone: &plan.undone,
        ..Document::default()
    };

    if document.selected == 0 {
        terminal::note(letters.none(&change.filter).await?);
        return Ok(Report::new("", &document)?.code(Code::No));
    }

    // Mention the given ids that match nothing, and describe the selection.
    note_unmatched(&change.filter, document.selected);
    let mut warnings = plan.warnings();
    if !change.dry_run
        && let Some(warning) = plan.order_warning()
    {
        // Show this warning at once, because the summary only appears after the letters are marked.
        terminal::note(format!("warning: {warning}"));
        if !args.yes {
            let asks = "a replay that may overwrite newer data asks for confirmation";
            let question = format!("Replay {}?", count(document.selected));
            confirm(asks, &list::summary(&groups), &question, "marked")?;
        }
        warnings.retain(|other| *other != warning);
    }
    let summary = format!("{}\n\n{}", list::summary(&groups), action::sentences(&[], &warnings));
    let how = match (&payload, args.rate) {
        (Some(_), _) => " with the corrected payload".to_owned(),
        (None, Some(rate)) => format!(" at up to {} per second for each consumer", text::number(rate)),
        (None, None) => String::new(),
    };

    // Mark the dead letters. `applied` is `None` after a dry run.
    let applied = match payload.zip(change.filter.ids.first()) {
        Some((payload, id)) => correct(letters, args, *id, &payload).await?,
        None if change.dry_run => None,
        None => {
            let applied = actions.apply_letters(&plan, |_| {}).await;
            Some(applied.map_err(explain(letters.explain_half_way("marked"), &[]))?)
        }
    };

    let summary = summary.trim_end();
    let Some(applied) = applied else {
        let selected = count(document.selected);
        let text = format!("{summary}\n\n{selected} would be marked for replay{how}; nothing was changed (--dry-run)");
        return Report::new(text, &document);
    };

    document.marked = applied.count(Disposition::Done);
    document.outcome = Outcome::from(&applied);
    let marked = count(document.marked);

    // The replay's progress is tracked as a job, unless the tables for jobs cannot be used.
    let job = applied
        .job
        .map(|id| format!("\n`idem dead jobs {id}` shows the progress, and `idem dead stop {id}` stops it."));
    let job = job.unwrap_or_else(|| action::note(Applied::NO_JOB));

    // The job may have been stopped from another process before it reached every dead letter.
    let is_complete = applied.is_complete() && applied.items.len() as u64 == document.selected;
    let text = format!(
        "{summary}\n\nmarked {marked} for replay{how}{}{}\n{WORKER}{job}",
        action::notes(&applied, count),
        jobs::cut_short(&applied, document.selected)
    );
    Ok(Report::new(text, &document)?.yes_if(is_complete))
}

/// Replaces a dead letter's payload, and marks it for replay. Returns `None` after a dry run, which only checks the
/// payload.
async fn correct<DB: Backend>(
    letters: &Letters<'_, DB>,
    args: &ReplayArgs,
    id: i64,
    payload: &[u8],
) -> Result<Option<Applied>, Failure> {
    const HINTS: Hints<'_> = &[
        (ObjectionKind::Invalid, NAME_A_FILE),
        (ObjectionKind::Doubtful, "to use it as it is, add `--force`"),
    ];
    let actions = actions(letters.database);
    let explain = explain(letters.explain(), HINTS);
    let plan = actions.plan_correction(id).await.map_err(&explain)?;
    if args.change.dry_run {
        actions
            .check_correction(&plan, payload, args.force)
            .await
            .map_err(&explain)?;
        return Ok(None);
    }
    Ok(Some(
        actions
            .apply_correction(&plan, payload, args.force)
            .await
            .map_err(&explain)?,
    ))
}

/// Reads a payload from a file or stdin. Stops one byte past the size limit, which is enough to reject it as too large.
fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    let mut payload = Vec::new();
    let limit = MAX_LETTER_BYTES as u64 + 1;
    let read = if file == Path::new("-") {
        io::stdin().take(limit).read_to_end(&mut payload)
    } else {
        File::open(file).and_then(|file| file.take(limit).read_to_end(&mut payload))
    };
    let unreadable = |error| format!("--payload {}: the payload cannot be read: {error}", file.display());
    read.map_err(|error| Failure::usage(unreadable(error)).remedy(NAME_A_FILE))?;
    Ok(payload)
}
