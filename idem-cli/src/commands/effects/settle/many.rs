//! `idem effects settle --not-done --handler --status` settles many calls of one handler.

use idem::Backend;
use idem::effects::{EffectKey, Filter, Ledger, Status};
use idem::operator::{ActionError, Objection, Settlement, SettlementPlan};
use serde::Serialize;

use crate::commands::action::{self, actions, explain};
use crate::commands::shared::confirm;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::text::{self, Align};

pub(super) const RIGHTS: &str = "SELECT and UPDATE on idem_effects and idem_dead_letters";

/// The most calls that one command shows and settles.
const MOST: u32 = 1000;

#[derive(Default, Serialize)]
struct Document {
    /// The keys of the calls that were settled.
    settled: Vec<String>,
    skipped: Vec<Skipped>,
    /// Whether more calls may match than one command takes.
    has_more: bool,
    /// Whether the changes are in the history.
    recorded: bool,
}

#[derive(Serialize)]
struct Skipped {
    key: String,
    reason: String,
}

impl Document {
    fn skip(&mut self, key: EffectKey, objection: &Objection) {
        self.skipped.push(Skipped {
            key: key.to_string(),
            reason: objection.to_string(),
        });
    }

    fn notes(&self) -> String {
        let note =
            |Skipped { key, reason }: &Skipped| action::note(format_args!("skipped {key}: {}", text::shown(reason)));
        let mut notes: String = self.skipped.iter().map(note).collect();
        if self.has_more {
            notes += &action::note(format_args!("this covers the oldest {MOST} calls; repeat it for more"));
        }
        notes
    }
}

pub(super) async fn run<DB: Backend>(
    database: &Database<DB>,
    handler: &str,
    status: Status,
    yes: bool,
) -> Result<Report, Failure> {
    let actions = actions(database);
    let explain = explain(database.explain(RIGHTS), &[]);
    let filter = Filter::all().consumer(handler).status(status);
    let entries = Ledger::new(&database.pool).list(&filter, MOST).await;
    let entries = entries.map_err(database.explain(RIGHTS))?;
    let mut document = Document {
        has_more: entries.len() == MOST as usize,
        ..Document::default()
    };

    let mut plans = Vec::new();
    for entry in entries {
        let plan = actions.plan_settlement(entry.key).await.map_err(&explain)?;
        match plan.check(&Settlement::NotDone) {
            Ok(()) => plans.push(plan),
            Err(objection) => document.skip(entry.key, &objection),
        }
    }
    if plans.is_empty() {
        let text = format!("no call was settled{}", document.notes());
        return Ok(Report::new(text, &document)?.yes_if(false));
    }

    let preface = describe(&plans);
    if !yes {
        let question = format!("Settle {} as not done in {}?", count(plans.len()), database.target);
        confirm(
            "settle asks for confirmation",
            &(preface.clone() + &document.notes()),
            &question,
            "settled",
        )?;
    }

    // Each call is settled only if it is still as it was shown.
    let mut unrecorded = String::new();
    for plan in &plans {
        match actions.apply_settlement(plan, &Settlement::NotDone).await {
            Ok(applied) => {
                document.settled.push(plan.entry.key.to_string());
                document.recorded = applied.is_recorded;
                unrecorded = action::unrecorded(&applied);
            }
            Err(ActionError::Refused(objection)) => document.skip(plan.entry.key, &objection),
            Err(error) => return Err(explain(error)),
        }
    }
    let mut text = format!(
        "settled {} as not done{}{unrecorded}",
        count(document.settled.len()),
        document.notes()
    );
    if yes {
        text = format!("{preface}\n{text}");
    }
    Ok(Report::new(text, &document)?.yes_if(document.skipped.is_empty()))
}

/// Lists the calls, and says what settling them means.
fn describe(plans: &[SettlementPlan]) -> String {
    let mut table = text::Table::new(&["key", "message", "last error"].map(|name| (name, Align::Left)));
    for SettlementPlan { entry, .. } in plans {
        let error = entry.error.as_deref().unwrap_or_default();
        table.row([&entry.key.to_string(), &entry.message, error].map(text::shown));
    }
    let consequence = "Each message's next delivery builds its request afresh, and calls the provider with a new key. Dead \
        letters are marked for replay.";
    let warning = "A call that timed out has often gone through. If one has, its effect happens twice.";
    format!(
        "{table}{}",
        action::sentences(&[consequence.to_owned()], &[warning.to_owned()])
    )
}

fn count(calls: usize) -> String {
    text::count(calls as u64, "call", "calls")
}
