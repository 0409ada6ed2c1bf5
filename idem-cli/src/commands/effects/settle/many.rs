//! `idem effects settle --handler` settles many calls of one handler, as not done or as undone.

use std::fmt::Display;

use idem::Backend;
use idem::effects::{EffectKey, Filter, Ledger, Status};
use idem::operator::{ActionError, Settlement, SettlementPlan};
use idem::replicas::Replicas;
use serde::Serialize;

use crate::args::SettleArgs;
use crate::commands::action::{self, actions, explain};
use crate::commands::shared::{TableAccess, confirm};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::text::{self, Align};

pub(super) const RIGHTS: &str = "SELECT and UPDATE on idem_effects and idem_dead_letters";

/// The most calls that one command shows and settles.
const MOST: u32 = 1000;

/// The statuses of a period's calls that have reached the provider but cannot be undone yet, each with what to do.
const NOT_YET: [(Status, &str); 2] = [
    (
        Status::InFlight,
        "it is under way, or has only just ended; repeat this once the effect's timeout has passed",
    ),
    (
        Status::Applied,
        "its message is processed, perhaps after the period; queue that message with `idem rerun` first",
    ),
];

#[derive(Default, Serialize)]
struct Document {
    dry_run: bool,
    /// The keys of the calls that were settled, or would be.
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
    fn skip(&mut self, key: EffectKey, reason: impl Display) {
        self.skipped.push(Skipped {
            key: key.to_string(),
            reason: reason.to_string(),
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

/// Returns the calls that the options select, and how they are to be settled. Clap has required a handler, and either a status or an
/// effect with a period.
async fn selection<DB: Backend>(database: &Database<DB>, args: &SettleArgs) -> Result<(Filter, Settlement), Failure> {
    let handler = args.consumer.as_deref().unwrap_or_default();
    let filter = Filter::all().consumer(handler);
    let (Some(effect), Some(since), Some(until)) = (&args.effect, args.since, args.until) else {
        let status = args.status.map_or(Status::Unanswered, Status::from);
        return Ok((filter.status(status), Settlement::NotDone));
    };

    // A running handler could use a result at the moment in which it is undone.
    let replicas = Replicas::read(&database.pool).await.map_err(database.explain(RIGHTS))?;
    if !replicas.is_paused_everywhere(handler) {
        let handler = text::shown(handler);
        let what = format!("`{handler}` is not paused on all its sources; nothing was changed");
        return Err(Failure::new(Code::No, what).remedy(format!("run `idem pause --handler {handler}` first")));
    }

    // A misspelled name would look like a repair that is finished.
    let filter = filter.effect(effect);
    if !has_any_call(database, &filter).await? {
        let [handler, effect] = [handler, effect].map(text::shown);
        let what = format!("`{handler}` has no calls of an effect named `{effect}`; nothing was changed");
        return Err(Failure::new(Code::No, what).remedy("pass the name of the effect's parameter to `--effect`"));
    }
    let clock = TableAccess::open((), database, RIGHTS).await?;
    let filter = filter.started(clock.time(since)..clock.time(until));
    Ok((filter.status(Status::Stranded), Settlement::Undone))
}

/// Whether the filter matches a call in any status. By itself, it leaves out those of processed messages.
async fn has_any_call<DB: Backend>(database: &Database<DB>, filter: &Filter) -> Result<bool, Failure> {
    let ledger = Ledger::new(&database.pool);
    for filter in [filter, &filter.clone().status(Status::Applied)] {
        if !ledger
            .list(filter, 1)
            .await
            .map_err(database.explain(RIGHTS))?
            .is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &SettleArgs) -> Result<Report, Failure> {
    let actions = actions(database);
    let explain = explain(database.explain(RIGHTS), &[]);
    let (filter, settlement) = selection(database, args).await?;
    let ledger = Ledger::new(&database.pool);
    let entries = ledger.list(&filter, MOST).await.map_err(database.explain(RIGHTS))?;
    let mut document = Document {
        dry_run: args.dry_run,
        has_more: entries.len() == MOST as usize,
        ..Document::default()
    };

    if settlement == Settlement::Undone {
        for (status, reason) in NOT_YET {
            let others = ledger.list(&filter.clone().status(status), MOST).await;
            let others = others.map_err(database.explain(RIGHTS))?;
            document.has_more |= others.len() == MOST as usize;
            for entry in others {
                document.skip(entry.key, reason);
            }
        }
    }

    let mut plans = Vec::new();
    for entry in entries {
        let plan = actions.plan_settlement(entry.key).await.map_err(&explain)?;
        match plan.check(&settlement) {
            Ok(()) => plans.push(plan),
            Err(objection) => document.skip(entry.key, &objection),
        }
    }
    if plans.is_empty() {
        let text = format!("no call was settled{}", document.notes());
        return Ok(Report::new(text, &document)?.yes_if(false));
    }

    let preface = describe(&plans, &settlement);
    if args.dry_run {
        document.settled = plans.iter().map(|plan| plan.entry.key.to_string()).collect();
        let text = format!(
            "{preface}{}\n{} would be settled as {settlement}; nothing was changed (--dry-run)",
            document.notes(),
            count(plans.len())
        );
        return Report::new(text, &document);
    }
    if !args.yes {
        let question = format!("Settle {} as {settlement} in {}?", count(plans.len()), database.target);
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
        match actions.apply_settlement(plan, &settlement).await {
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
        "settled {} as {settlement}{}{unrecorded}",
        count(document.settled.len()),
        document.notes()
    );
    if args.yes {
        text = format!("{preface}\n{text}");
    }
    Ok(Report::new(text, &document)?.yes_if(document.skipped.is_empty()))
}

/// Lists the calls, and says what settling them means.
fn describe(plans: &[SettlementPlan], settlement: &Settlement) -> String {
    let is_undone = *settlement == Settlement::Undone;
    let last = if is_undone { "result" } else { "last error" };
    let mut table = text::Table::new(&["key", "message", last].map(|name| (name, Align::Left)));
    for SettlementPlan { entry, .. } in plans {
        let last = if is_undone { &entry.result } else { &entry.error };
        table.row(
            [
                &entry.key.to_string(),
                &entry.message,
                last.as_deref().unwrap_or_default(),
            ]
            .map(text::shown),
        );
    }
    let [consequence, warning] = if is_undone {
        [
            "Each of these effects is called again when its message runs, with a fresh request and a new idempotency \
             key. The handler's other effects keep their results.",
            "This undoes nothing at the provider. Cancel these calls there, or their effects happen twice.",
        ]
    } else {
        [
            "Each message's next delivery builds its request afresh, and calls the provider with a new idempotency \
             key. Dead letters are marked for replay.",
            "A call that timed out has often gone through. If one has, its effect happens twice.",
        ]
    };
    format!(
        "{table}{}",
        action::sentences(&[consequence.to_owned()], &[warning.to_owned()])
    )
}

fn count(calls: usize) -> String {
    text::count(calls as u64, "call", "calls")
}
