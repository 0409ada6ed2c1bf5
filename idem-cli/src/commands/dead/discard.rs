//! `idem dead drop` and `idem dead archive` discard dead letters.

use std::fmt::Write as _;

use idem::Backend;
use idem::effects::Entry;
use idem::operator::{Disposition, LetterAction};
use serde::Serialize;

use super::jobs;
use super::letters::{Letters, note_unmatched};
use super::list::{self, GroupJson};
use crate::args::DiscardArgs;
use crate::commands::action::{Outcome, actions, explain};
use crate::commands::change::{self, Request};
use crate::commands::effects::EntryJson;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

#[derive(Serialize)]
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
    let filter = letters.filter(&change.filter);
    let plan = actions(letters.database)
        .plan_letters(action, &filter, usize::MAX)
        .await;
    let plan = plan.map_err(explain(letters.explain(), &[]))?;
    let groups = letters.table.groups(&filter).await.map_err(letters.explain())?;

    let selected = plan.selected();
    let selection = if selected == 0 {
        letters.none(&change.filter).await?
    } else {
        note_unmatched(&change.filter, selected);
        list::summary(&groups)
    };
    let request = Request {
        dry_run: change.dry_run,
        yes: args.yes,
        selection,
        notes: left_behind(&plan.effects),
    };
    let mut ending = change::run(letters, &plan, request).await?;
    let mut reached = 0;
    if let Some(applied) = &ending.applied {
        reached = applied.items.len() as u64;
        ending.text += &jobs::cut_short(applied, selected);
    }

    let discarded = ending.count(Disposition::Done);
    let out_of_turn = ending.count(Disposition::OutOfTurn);
    let document = Document {
        dry_run: change.dry_run,
        selected,
        discarded,
        out_of_turn,
        changed: reached - discarded - out_of_turn,
        groups: groups.iter().map(GroupJson::from).collect(),
        effects: plan.effects.iter().map(EntryJson::from).collect(),
        resent: &plan.resent,
        outcome: ending.outcome(),
    };
    ending.report(&document)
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
