//! `idem rerun` runs the messages that a handler has processed in a period again.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::SystemTime;

use idem::Backend;
use idem::operator::{Disposition, LeftOut, Payload, Rerun, RerunPlan};
use serde::Serialize;

use super::action::{self, Outcome, actions, explain};
use super::change::{self, Request};
use super::shared::TableAccess;
use crate::args::{Moment, PayloadArg, RerunArgs};
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

const RIGHTS: &str = "SELECT and UPDATE on idem_finished and idem_effects, SELECT and INSERT on idem_inbox, SELECT on idem_processes \
    and idem_pauses, and SELECT, UPDATE and DELETE on processed_messages";

/// How many messages a confirmation names. A dry run names all.
const FEW: usize = 20;

#[derive(Serialize)]
struct Document<'p> {
    dry_run: bool,
    since: String,
    until: String,
    /// The ids of the selected messages, in their order.
    messages: Vec<&'p str>,
    queued: u64,
    left_out: &'p LeftOut,
    /// When the oldest kept message was kept, if the period begins before that.
    kept_since: Option<String>,
    #[serde(flatten)]
    outcome: Outcome,
}

pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &RerunArgs) -> Result<Report, Failure> {
    database.require_claims().await?;
    let clock = TableAccess::open((), database, RIGHTS).await?;
    let since = args.since.unwrap_or(Moment::Since1970(0));
    let period = clock.time(since)..clock.time(args.until.unwrap_or(Moment::Ago(0)));
    let plan = actions(database).plan_rerun(&rerun(args, period.clone())).await;
    let plan = plan.map_err(explain(clock.explain(), &[]))?;

    let request = Request {
        dry_run: args.dry_run,
        yes: args.yes,
        selection: selection(&plan, args, &period),
        notes: notes(&plan, args),
    };
    let ending = change::run(&clock, &plan, request).await?;
    let document = Document {
        dry_run: args.dry_run,
        since: text::rfc3339(period.start),
        until: text::rfc3339(period.end),
        messages: plan.messages().map(|message| message.id.as_str()).collect(),
        queued: ending.count(Disposition::Done),
        left_out: &plan.left_out,
        kept_since: plan.kept_since.map(text::rfc3339),
        outcome: ending.outcome(),
    };
    ending.report(&document)
}

fn rerun(args: &RerunArgs, period: Range<SystemTime>) -> Rerun {
    let mut rerun = Rerun::period(&args.handler, period)
        .business_keys(args.business)
        .earlier_reruns(has_fixed_end(args));
    if !args.id.is_empty() {
        rerun = rerun.ids(args.id.clone());
    }
    if args.all_releases {
        rerun = rerun.all_releases();
    } else if !args.release.is_empty() {
        rerun = rerun.releases(args.release.clone());
    }
    match args.payload {
        Some(PayloadArg::First) => rerun.payload(Payload::First),
        Some(PayloadArg::Latest) => rerun.payload(Payload::Latest),
        None => rerun,
    }
}

fn has_fixed_end(args: &RerunArgs) -> bool {
    matches!(args.until, Some(Moment::Since1970(_)))
}

fn selection(plan: &RerunPlan, args: &RerunArgs, period: &Range<SystemTime>) -> String {
    let selected = plan.messages().len();
    let mut out = format!(
        "{} to rerun of those that `{}` processed",
        text::count(selected as u64, "message", "messages"),
        text::shown(&args.handler)
    );
    if args.since.is_some() {
        write!(out, " from {}", text::time(&text::rfc3339(period.start))).ok();
    }
    if args.until.is_some() {
        write!(out, " to {}", text::time(&text::rfc3339(period.end))).ok();
    }
    let named = if args.dry_run { selected } else { FEW };
    for message in plan.messages().take(named) {
        write!(
            out,
            "\n  {} ({})",
            text::shown(&message.id),
            text::shown(&message.message_type)
        )
        .ok();
    }
    if selected > named {
        write!(out, "\n  and {} more", text::number(selected - named)).ok();
    }
    out
}

fn notes(plan: &RerunPlan, args: &RerunArgs) -> String {
    let mut notes: Vec<String> = plan
        .left_out
        .reasons()
        .iter()
        .map(|reason| format!("this leaves out {reason}"))
        .collect();
    if plan.left_out.business_keys > 0 {
        notes.push("`--business` includes the messages with a business key, and removes those claims too".to_owned());
    }
    if plan.left_out.rerun_before > 0 && !has_fixed_end(args) {
        notes.push(
            "to rerun messages a second time, give --until with a time, which cannot be `now` or an age".to_owned(),
        );
    }
    if let Some(oldest) = plan.kept_since {
        let oldest = text::time(&text::rfc3339(oldest));
        notes.push(format!(
            "the period begins before the oldest kept message, which is from {oldest}"
        ));
    }
    notes.into_iter().map(action::note).collect()
}
