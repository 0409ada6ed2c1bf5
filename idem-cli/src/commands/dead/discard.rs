//! `idem dead drop` and `idem dead archive` discard dead letters.

use std::fmt::Write as _;

use idem::Backend;
use idem::effects::Entry;
use idem::operator::{Applied, Disposition, LetterAction};
use indicatif::ProgressBar;
use serde::Serialize;

use super::jobs;
use super::letters::{Letters, count, note_unmatched};
use super::list::{self, GroupJson};
use crate::args::DiscardArgs;
use crate::commands::action::{self, Outcome, actions, explain};
use crate::commands::effects::EntryJson;
use crate::commands::shared::confirm;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Default, Serialize)]
struct Document<'g> {
    dry_run: bool,
    selected: u64,
    /// How many dead letters were dropped or archived.
    discarded: u64,
    /// How many dead letters were kept because their handler is `gapless`, and an earlier version of their key has to
    /// be dealt with first.
    out_of_turn: u64,
    /// How many dead letters someone else changed or removed after they were selected.
    changed: u64,
    groups: Vec<GroupJson<'g>>,
    /// The effects (calls to external APIs) of these messages that have happened, or may have.
    effects: Vec<EntryJson<'g>>,
    /// The ids of the selected dead letters whose producer has since sent the message again with another payload.
    resent: &'g [i64],
    #[serde(flatten)]
    outcome: Outcome,
}

/// Runs `idem dead drop` or `idem dead archive`: selects the dead letters, asks for confirmation, and discards them.
/// The exit code is `Code::No` if none matches, or if some were skipped.
pub(super) async fn run<DB: Backend>(
    letters: &Letters<'_, DB>,
    args: &DiscardArgs,
    action: LetterAction,
) -> Result<Report, Failure> {
    let change = &args.change;
    let (done, verb, preposition) = match action {
        LetterAction::Archive => ("archived", "Archive", "in"),
        _ => ("dropped", "Drop", "from"),
    };

    // Plan the action, which changes nothing yet. `groups` summarizes the selection by error, and `document` is the
    // output for `--json`.
    let actions = actions(letters.database);
    let filter = letters.filter(&change.filter);
    let plan = actions.plan_letters(action, &filter, usize::MAX).await;
    let plan = plan.map_err(explain(letters.explain(), &[]))?;
    let groups = letters.table.groups(&filter).await.map_err(letters.explain())?;
    let mut document = Document {
        dry_run: change.dry_run,
        selected: plan.selected(),
        groups: groups.iter().map(GroupJson::from).collect(),
        effects: plan.effects.iter().map(EntryJson::from).collect(),
        resent: &plan.resent,
        ..Document::default()
    };

    if document.selected == 0 {
        terminal::note(letters.none(&change.filter).await?);
        return Ok(Report::new("", &document)?.code(Code::No));
    }

    // Mention the given ids that match nothing. Then describe the selection, the consequences, and the calls to
    // external APIs that these messages have already made.
    note_unmatched(&change.filter, document.selected);
    let selected = count(document.selected);
    let consequences = action::sentences(&plan.consequences(), &plan.warnings());
    let preface = format!(
        "{}\n\n{consequences}{}",
        list::summary(&groups),
        left_behind(&plan.effects)
    );
    if change.dry_run {
        let text = format!("{preface}\n{selected} would be {done}; nothing was changed (--dry-run)");
        return Report::new(text, &document);
    }

    if !args.yes {
        let question = format!("{verb} {selected} {preposition} {}?", letters.database.target);
        confirm("this command asks for confirmation", &preface, &question, done)?;
    }

    let bar = ProgressBar::new(document.selected);
    let applied = actions.apply_letters(&plan, |items| bar.inc(items.len() as u64)).await;
    bar.finish_and_clear();
    let applied = applied.map_err(explain(letters.explain_half_way(done), &[]))?;

    // Count the results. `OutOfTurn` means that an earlier version of the key has to be dealt with first. Any other
    // dead letter was skipped because someone else had changed it.
    document.discarded = applied.count(Disposition::Done);
    document.out_of_turn = applied.count(Disposition::OutOfTurn);
    document.changed = (applied.items.len() as u64).saturating_sub(document.discarded + document.out_of_turn);
    document.outcome = Outcome::from(&applied);

    // The action may also have been stopped from another process before it reached every dead letter.
    let mut text = outcome(&applied, done) + &jobs::cut_short(&applied, document.selected);
    let is_complete = applied.is_complete() && applied.items.len() as u64 == document.selected;

    // With `--yes`, no prompt has shown the description, so print it now.
    if args.yes && document.discarded > 0 {
        text = format!("{preface}\n{text}");
    }

    Ok(Report::new(text, &document)?.yes_if(is_complete))
}

/// Lists the effects of the discarded messages, which happened or may have, so that the operator can check them with
/// their providers.
fn left_behind(effects: &[Entry]) -> String {
    const FEW: usize = 10;
    let mut out = String::new();
    for entry in effects.iter().take(FEW) {
        let effect = text::shown(&entry.effect);
        let message = text::shown(&entry.message);
        write!(out, "\n  {effect} {}: {}, for {message}", entry.key, entry.status).ok();
    }

    if effects.len() > FEW {
        write!(
            out,
            "\n  and {} more; `idem effects list` shows them",
            effects.len() - FEW
        )
        .ok();
    }

    if !effects.is_empty() {
        out.push_str("\n`idem effects settle` records the outcome of each.");
    }
    out
}

fn outcome(applied: &Applied, done: &str) -> String {
    let mut out = format!("{done} {}", count(applied.count(Disposition::Done)));
    if let out_of_turn @ 1.. = applied.count(Disposition::OutOfTurn) {
        out += &action::note(format_args!(
            "{} out of order: under `gapless`, the earlier versions have to be processed or dropped first; `idem dead \
             list --key KEY` shows their dead letters",
            text::count(
                out_of_turn,
                "dead letter was skipped because it is",
                "dead letters were skipped because they are"
            )
        ));
    }

    out + &action::notes(applied, count)
}
