//! `idem erase` erases the data of finished messages.

use std::collections::BTreeMap;

use idem::Backend;
use idem::operator::{ErasurePlan, Matches, ObjectionKind};
use serde::Serialize;

use super::action::{self, Outcome, actions, explain};
use super::shared::confirm;
use crate::args::EraseArgs;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

const RIGHTS: &str = "SELECT, UPDATE and DELETE on idem's tables";

const HOW_TO_PICK: &str =
    "add `--ordering-key KEY` for each, `--no-ordering-key` for those without one, or `--all-matches`";

#[derive(Serialize)]
struct Document {
    dry_run: bool,
    /// How many rows of each kind were erased, or would be.
    erased: BTreeMap<&'static str, u64>,
    /// The keys under which nothing was stored.
    unmatched: Vec<String>,
    /// The ids of the later events and jobs that are left.
    left: Vec<String>,
    #[serde(flatten)]
    outcome: Outcome,
}

/// Runs `idem erase`, which erases the payloads, requests and results that are stored under the given keys. Asks for
/// confirmation unless `--yes` is given.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &EraseArgs) -> Result<Report, Failure> {
    database.require_claims().await?;
    let actions = actions(database);
    let explain = explain(database.explain(RIGHTS), &[(ObjectionKind::Doubtful, HOW_TO_PICK)]);
    let mut plan = actions
        .plan_erasure_of(&args.keys, args.consumer.as_deref(), &matches(args))
        .await
        .map_err(&explain)?;
    let document = |plan: &ErasurePlan, outcome| Document {
        dry_run: args.dry_run,
        erased: plan.found.iter().copied().collect(),
        unmatched: plan.unmatched.clone(),
        left: plan.left.clone(),
        outcome,
    };
    let (mut notes, are_keys_clean) = unmatched_notes(&plan);
    if let Some(warning) = plan.warning() {
        notes = format!("{notes}\n{}", action::sentences(&[], &[warning]));
    }
    let report = |text: String, document: &Document| Ok(Report::new(text + &notes, document)?.yes_if(are_keys_clean));

    let keys = text::list(&args.keys);
    if plan.found.is_empty() {
        let text = format!("no payload, request or result is stored under {keys}; nothing was changed");
        return report(text, &document(&plan, Outcome::default()));
    }

    let consequences = action::sentences(&plan.consequences(), &[]);
    let preface = format!("{keys}: {}\n{consequences}", plan.summary());
    if args.dry_run {
        let text = format!("{preface}\nnothing was changed (--dry-run)");
        return report(text, &document(&plan, Outcome::default()));
    }

    if !args.yes {
        let question = format!("Erase this data from {}?", database.target);
        confirm(
            "this command asks for confirmation",
            &(preface + &notes),
            &question,
            "erased",
        )?;
    }

    let applied = actions.apply_erasure(&mut plan).await.map_err(&explain)?;
    // `apply_erasure` has updated `plan.found` to what it really erased, which may be nothing by now.
    let erased = if plan.found.is_empty() {
        "nothing".to_owned()
    } else {
        plan.summary()
    };

    let mut text = format!("erased {erased}{}", action::unrecorded(&applied));
    // With `--yes`, no prompt has shown the consequences, so print them now.
    if args.yes {
        text = format!("{consequences}\n{text}");
    }

    report(text, &document(&plan, Outcome::from(&applied)))
}

fn matches(args: &EraseArgs) -> Matches {
    let mut picked: Vec<Option<String>> = args.ordering_key.iter().cloned().map(Some).collect();
    if args.no_ordering_key {
        picked.push(None);
    }
    if args.all_matches {
        Matches::All
    } else if picked.is_empty() {
        Matches::Unambiguous
    } else {
        Matches::WithOrderingKeys(picked)
    }
}

/// Returns notes on the keys that matched nothing, and `false` if one of those was probably meant to be another.
fn unmatched_notes(plan: &ErasurePlan) -> (String, bool) {
    let mut notes = String::new();
    let mut are_keys_clean = true;
    for key in &plan.unmatched {
        let shown = text::shown(key);
        if let Some(meant) = text::without_stray_characters(key) {
            are_keys_clean = false;
            notes += &action::note(format_args!(
                "`{shown}` matched nothing. It has a byte order mark, a line's end or space around it; run this again with `{}`",
                text::shown(meant)
            ));
        } else if !plan.found.is_empty() {
            notes += &action::note(format_args!("no payload, request or result is stored under `{shown}`"));
        }
    }
    (notes, are_keys_clean)
}
