//! `idem outbox retry`, `drop` and `resend` change events.

use std::fmt::Write as _;

use idem::Backend;
use idem::operator::{Disposition, EventAction};
use serde::Serialize;

use super::events::{Events, count};
use crate::args::EventChangeArgs;
use crate::commands::action::{self, Outcome, actions, explain};
use crate::commands::shared::confirm;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

/// The words with which the output names an action.
pub(super) struct ActionWords {
    pub(super) verb: &'static str,
    /// The past participle.
    done: &'static str,
    /// What to print if no event is selected.
    no_match: &'static str,
}

pub(super) fn words(action: EventAction) -> ActionWords {
    match action {
        EventAction::Retry => ActionWords {
            verb: "retry",
            done: "made due",
            no_match: "no refused event or dead letter matches",
        },
        EventAction::Drop => ActionWords {
            verb: "drop",
            done: "dropped",
            no_match: "no event matches",
        },
        EventAction::Resend => ActionWords {
            verb: "resend",
            done: "put back",
            no_match: "no sent event matches\n  hint: a relay only keeps copies with `Relay::keep_sent`",
        },
    }
}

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
    let ActionWords { verb, done, no_match } = words(action);

    // Plan the action, which changes nothing yet. `document` is the output for `--json`.
    let actions = actions(events.database);
    let plan = actions
        .plan_events(action, &events.filter(&args.filter), usize::MAX)
        .await;
    let plan = plan.map_err(explain(events.explain(), &[]))?;
    let groups = plan.groups.iter().map(|group| TopicJson {
        topic: &group.topic,
        state: group.state.name(),
        events: group.events,
    });

    let mut document = Document {
        dry_run: args.dry_run,
        selected: plan.events.len() as u64,
        changed: 0,
        groups: groups.collect(),
        outcome: Outcome::default(),
    };

    if plan.events.is_empty() {
        terminal::note(no_match);
        return Ok(Report::new("", &document)?.code(Code::No));
    }

    // Mention the given positions that match nothing. `plan.events` is sorted by position.
    let is_unselected = |position: &&i64| plan.events.binary_search_by_key(*position, |event| event.0).is_err();
    for position in args.filter.positions.iter().filter(is_unselected) {
        terminal::note(format_args!("note: no matching event at position {position}"));
    }

    let selected = count(document.selected);
    let mut out = format!(
        "{}\n{}\n",
        summary(&document.groups),
        action::sentences(&plan.consequences(), &[])
    );
    if args.dry_run {
        let text = format!("{out}{selected} would be {done}; nothing was changed (--dry-run)");
        return Report::new(text, &document);
    }

    if !is_sure {
        // The prompt shows the summary, so take it out of `out`, where it would be printed a second time.
        let question = format!("Really {verb} {selected} in {}?", events.database.target);
        confirm(
            "this command asks for confirmation",
            std::mem::take(&mut out).trim_end(),
            &question,
            done,
        )?;
    }

    let applied = actions.apply_events(&plan, |_| {}).await;
    let applied = applied.map_err(explain(events.explain_half_way(done), &[]))?;
    document.changed = applied.count(Disposition::Done);
    document.outcome = Outcome::from(&applied);
    write!(
        out,
        "{done} {}{}",
        count(document.changed),
        action::notes(&applied, count)
    )
    .ok();
    Ok(Report::new(out, &document)?.yes_if(applied.is_complete()))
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
