//! `idem forget --since --until` removes the claims that a handler made in a period.

use idem::Backend;
use idem::operator::Disposition;
use serde::Serialize;

use crate::args::{ForgetArgs, Moment};
use crate::commands::action::{self, Outcome, actions, explain};
use crate::commands::shared::{TableAccess, confirm};
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

pub(super) const RIGHTS: &str = "SELECT and DELETE on processed_messages";

#[derive(Serialize)]
struct Document<'p> {
    dry_run: bool,
    /// How many claims were removed, or would be.
    removed: u64,
    keys: Vec<&'p str>,
    /// How many claims stay because their messages are dead letters or were dropped.
    unprocessed: u64,
    /// How many business keys stay because `--business` was not given.
    business_keys: u64,
    #[serde(flatten)]
    outcome: Outcome,
}

pub(super) async fn run<DB: Backend>(
    database: &Database<DB>,
    args: &ForgetArgs,
    since: Moment,
    until: Moment,
) -> Result<Report, Failure> {
    database.require_claims().await?;
    let clock = TableAccess::open((), database, RIGHTS).await?;
    let period = clock.time(since)..clock.time(until);
    let scope = format!(
        "of `{}` from {} to {}",
        text::shown(args.claim.consumer()),
        text::time(&text::rfc3339(period.start)),
        text::time(&text::rfc3339(period.end))
    );
    let actions = actions(database);
    let explain = explain(database.explain(RIGHTS), &[]);
    let plan = actions.plan_forget_period(args.claim.consumer(), period, args.claim.business);
    let plan = plan.await.map_err(&explain)?;

    let mut notes = String::new();
    if plan.unprocessed > 0 {
        let claims = count(plan.unprocessed);
        notes += &action::note(format_args!("skipped {claims} of dead or dropped messages"));
    }
    if plan.business_keys > 0 {
        notes += &action::note(format_args!(
            "skipped {} of business keys, whose messages stay duplicates; `--business` removes those too",
            count(plan.business_keys)
        ));
    }
    let document = |removed, outcome| Document {
        dry_run: args.dry_run,
        removed,
        keys: plan.keys().collect(),
        unprocessed: plan.unprocessed,
        business_keys: plan.business_keys,
        outcome,
    };

    let selected = plan.keys().len() as u64;
    let consequences = action::sentences(&plan.consequences(), &[]);
    let preface = format!("{} {scope}\n{consequences}{notes}", count(selected));
    if selected == 0 {
        let text = format!("found no claim {scope} to remove{notes}");
        return Ok(Report::new(text, &document(0, Outcome::default()))?.yes_if(false));
    } else if args.dry_run {
        let keys: Vec<String> = plan.keys().map(text::shown).collect();
        let text = format!("{}\n{preface}\nnothing was changed (--dry-run)", keys.join("\n"));
        return Report::new(text, &document(selected, Outcome::default()));
    } else if !args.yes {
        let question = format!("Remove {} from {}?", count(selected), database.target);
        confirm("forget asks for confirmation", &preface, &question, "removed")?;
    }

    let applied = actions.apply_forget_period(&plan).await.map_err(&explain)?;
    let removed = applied.count(Disposition::Done);
    let mut text = format!("removed {} {scope}\n{consequences}{notes}", count(removed));
    if removed < selected {
        let claims = count(selected - removed);
        text += &action::note(format_args!("skipped {claims} that changed in the meantime"));
    }
    text += &action::unrecorded(&applied);
    Ok(Report::new(text, &document(removed, Outcome::from(&applied)))?.yes_if(applied.is_complete()))
}

fn count(claims: u64) -> String {
    text::count(claims, "claim", "claims")
}
