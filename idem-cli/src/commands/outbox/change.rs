//! `idem outbox retry`, `drop` and `resend` change events.

use std::fmt::Write as _;

use idem::Backend;
use idem::operator::{Disposition, EventAction};
use serde::Serialize;

use super::events::{Events, count};
use crate::args::EventChangeArgs;
use crate::commands::action::{Outcome, actions, explain};
use crate::commands::change::{self, Request};
use crate::failure::Failure;
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'p> {
    dry_run: bool,
    selected: u64,
    /// How many were retried, dropped or resent.
    changed: u64,
    groups: Vec<TopicJson<'p>>,
    #[serde(flatten)]
    outcome: Outcome,
}

#[derive(Serialize)]
struct TopicJson<'p> {
    topic: &'p str,
    state: &'static str,
    events: u64,
}

/// Retries, drops or resends the selected events. Asks for confirmation unless `is_sure` is set. The exit code is
/// `Code::No` if no event matches, or if some were skipped.
pub(super) async fn run<DB: Backend>(
    events: &Events<'_, DB>,
    action: EventAction,
    args: &EventChangeArgs,
    is_sure: bool,
) -> Result<Report, Failure> {
    let filter = events.filter(&args.filter);
    let plan = actions(events.database).plan_events(action, &filter, usize::MAX).await;
    let plan = plan.map_err(explain(events.explain(), &[]))?;
    let groups = plan.groups.iter().map(|group| TopicJson {
        topic: &group.topic,
        state: group.state.name(),
        events: group.events,
    });
    let groups: Vec<TopicJson<'_>> = groups.collect();

    let selection = if plan.events.is_empty() {
        no_match(action).to_owned()
    } else {
        // Mention the given positions that match nothing. `plan.events` is sorted by position.
        let is_unselected = |position: &&i64| plan.events.binary_search_by_key(*position, |event| event.0).is_err();
        for position in args.filter.positions.iter().filter(is_unselected) {
            terminal::note(format_args!("note: no matching event at position {position}"));
        }
        summary(&groups)
    };
    let request = Request {
        dry_run: args.dry_run,
        yes: is_sure,
        selection,
        notes: String::new(),
    };
    let ending = change::run(events, &plan, request).await?;
    let document = Document {
        dry_run: args.dry_run,
        selected: plan.events.len() as u64,
        changed: ending.count(Disposition::Done),
        groups,
        outcome: ending.outcome(),
    };
    ending.report(&document)
}

fn no_match(action: EventAction) -> &'static str {
    match action {
        EventAction::Retry => "no refused event or dead letter matches",
        EventAction::Drop => "no event matches",
        EventAction::Resend => "no sent event matches\n  hint: a relay only keeps copies with `Relay::keep_sent`",
    }
}

fn summary(groups: &[TopicJson<'_>]) -> String {
    const FEW: usize = 10;
    let mut out = String::new();
    for TopicJson { topic, state, events } in groups.iter().take(FEW) {
        writeln!(out, "{} for `{}`: {state}", count(*events), text::shown(topic)).ok();
    }
    if let rest @ 1.. = groups.iter().skip(FEW).map(|group| group.events).sum::<u64>() {
        writeln!(out, "and {} more", text::number(rest)).ok();
    }
    out
}
