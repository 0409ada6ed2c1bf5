//! `idem forget` removes claims, after saying what follows from that.

mod period;

use idem::Backend;
use idem::operator::{Claim, Disposition, ObjectionKind};
use serde::Serialize;

use self::period::RIGHTS;
use super::action::{self, Outcome, actions, explain};
use super::claim::{self, Lookup};
use super::shared::confirm;
use crate::args::{ClaimArgs, ForgetArgs};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'f> {
    /// How many rows were removed.
    removed: u64,
    #[serde(flatten)]
    found: &'f Lookup,
    #[serde(flatten)]
    outcome: Outcome,
}

pub(super) fn check(args: &ForgetArgs) -> Result<(), Failure> {
    if args.since.is_none() {
        claim::check(&args.claim)
    } else if args.claim.has_key_after_option() {
        Err(Failure::usage(
            "`idem forget` takes either a key, or `--since` and `--until`",
        ))
    } else {
        Ok(())
    }
}

pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &ForgetArgs) -> Result<Report, Failure> {
    match args.since.zip(args.until) {
        Some((since, until)) => period::run(database, args, since, until).await,
        None => one(database, &args.claim, args.yes).await,
    }
}

/// Removes a message's claim, so that its next delivery is processed again. Asks for
/// confirmation unless `yes` is set. The exit code is `Code::No` if there is no such claim, or if it was not removed.
async fn one<DB: Backend>(database: &Database<DB>, args: &ClaimArgs, yes: bool) -> Result<Report, Failure> {
    let found = claim::find(database, args).await?;
    if found.claims.is_empty() {
        terminal::note(claim::not_found(&found));
        let document = Document {
            removed: 0,
            found: &found,
            outcome: Outcome::default(),
        };
        return Ok(Report::new("", &document)?.code(Code::No));
    }

    // The library refuses to remove the claim of a message that has a dead letter. Prepare a hint for that case, with
    // the command that lists the dead letter.
    let letters = found.claims.first().map_or_default(claim::list_letters);
    let hint =
        format!("find the dead letter with `{letters}`, and then run `idem dead replay ID` or `idem dead drop ID`");
    let hints = [(ObjectionKind::Conflict, &*hint)];
    let explain = explain(database.explain(RIGHTS), &hints);

    let actions = actions(database);
    let plan = actions.plan_forget(&found.claims).await.map_err(&explain)?;
    let consequences = action::sentences(&plan.consequences(), &[]);
    if !yes {
        let preface = format!("{}\n\n{consequences}", claim::text(&found));
        let question = format!("Remove this claim from {}?", database.target);
        confirm("forget asks for confirmation", &preface, &question, "removed")?;
    }

    let applied = actions.apply_forget(&plan).await.map_err(&explain)?;
    let removed = applied.count(Disposition::Done);

    // Say for each claim what became of it.
    let lines = found
        .claims
        .iter()
        .zip(&applied.items)
        .map(|(claim, (_, disposition))| match disposition {
            Disposition::Done => gone(claim),
            Disposition::Already => "another session removed this claim in the meantime".to_owned(),
            _ => "a delivery has written this claim in the meantime, so it was not removed".to_owned(),
        });
    let mut text = lines.collect::<Vec<_>>().join("\n");

    // With `--yes`, print the consequences now, because the confirmation prompt that normally shows them was skipped.
    if yes && removed > 0 {
        text = format!("{text}\n{consequences}");
    }

    let document = Document {
        removed,
        found: &found,
        outcome: Outcome::from(&applied),
    };

    Ok(Report::new(text + &action::unrecorded(&applied), &document)?.yes_if(applied.is_complete()))
}

fn gone(claim: &Claim) -> String {
    let day = claim
        .day
        .as_ref()
        .map(|day| format!(", of the day {day} in {}", claim.table.name()));
    format!(
        "removed the claim of `{}` for the {}, {} {}{}",
        text::shown(&claim.consumer),
        claim::named_key(&claim.key),
        claim::event(claim),
        text::time(&claim.processed_at.rfc3339),
        day.unwrap_or_default()
    )
}
