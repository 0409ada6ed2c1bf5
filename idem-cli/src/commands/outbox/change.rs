//! `retry`, `drop` and `resend`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use idem::outbox::{Filter, State};
use serde::Serialize;

use super::events::{Events, count};
use crate::args::{EventChangeArgs, EventFilterArgs, EventState};
use crate::commands::change::{confirm, half_way};
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::store::Store;
use crate::{terminal, text};

/// How many events are read or changed at once. They are read with their payloads.
const PAGE: u32 = 200;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Retry,
    Drop,
    Resend,
}

impl Change {
    pub(super) fn verb(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Drop => "drop",
            Self::Resend => "resend",
        }
    }

    fn done(self) -> &'static str {
        match self {
            Self::Retry => "made due",
            Self::Drop => "dropped",
            Self::Resend => "put back",
        }
    }

    fn consequences(self, args: &EventFilterArgs) -> &'static str {
        match self {
            Self::Retry => "Nothing is sent unless your program runs a relay.",
            Self::Drop if args.state == Some(EventState::Sent) => "An event whose copy is dropped cannot be resent.",
            Self::Drop => "A dropped event is deleted for good, and the later events of its key are sent without it.",
            Self::Resend => {
                "They follow the newer events of their keys. A receiver that has pruned an event's claim applies it again."
            }
        }
    }
}

#[derive(Serialize)]
struct Document {
    dry_run: bool,
    selected: u64,
    /// How many were retried, dropped or resent.
    changed: u64,
    groups: Vec<Group>,
}

#[derive(Serialize)]
struct Group {
    topic: String,
    state: &'static str,
    events: u64,
}

/// `is_sure` says that there is no need to ask.
pub(super) async fn run<DB: Store>(
    events: &Events<'_, DB>,
    change: Change,
    args: &EventChangeArgs,
    is_sure: bool,
) -> Result<Report, Failure> {
    let (mut filter, done) = (events.filter(&args.filter), change.done());
    if change == Change::Resend {
        filter = filter.state(State::Sent);
    }
    let parts = match (change, args.filter.state) {
        (Change::Retry, None) => vec![filter.clone().state(State::Refused), filter.clone().state(State::Dead)],
        _ => vec![filter.clone()],
    };
    let (positions, groups) = select(events, &parts).await.map_err(events.explain())?;
    let mut document = Document {
        dry_run: args.dry_run,
        selected: positions.len() as u64,
        changed: 0,
        groups,
    };
    if positions.is_empty() {
        terminal::note(match change {
            Change::Retry => "no refused event or dead letter matches",
            Change::Drop => "no event matches",
            Change::Resend => "no sent event matches\n  hint: a relay only keeps copies with `Relay::keep_sent`",
        });
        return Ok(Report::new("", &document)?.code(Code::No));
    }
    for position in args
        .filter
        .positions
        .iter()
        .filter(|it| positions.binary_search(it).is_err())
    {
        terminal::note(format_args!("note: position {position} selects nothing"));
    }
    let selected = count(document.selected);
    let mut out = format!("{}\n{}\n", summary(&document.groups), change.consequences(&args.filter));
    if args.dry_run {
        let text = format!("{out}{selected} would be {done}; nothing was changed (--dry-run)");
        return Report::new(text, &document);
    }
    if !is_sure {
        let question = format!("Really {} {selected} in {}?", change.verb(), events.database.target);
        confirm(std::mem::take(&mut out).trim_end(), &question, done)?;
    }
    let applied = apply(events, change, &filter, &positions, &mut document.changed).await;
    applied.map_err(|error| {
        terminal::note(format_args!(
            "note: {} or more may already be {done}",
            count(document.changed)
        ));
        half_way(events.explain()(error))
    })?;
    write!(out, "{done} {}", count(document.changed)).ok();
    let mut code = Code::Done;
    if let skipped @ 1.. = document.selected.saturating_sub(document.changed) {
        let (note, skipped) = (terminal::paint(terminal::YELLOW, "note:"), count(skipped));
        write!(
            out,
            "\n{note} skipped {skipped} that a relay or another session has changed in the meantime"
        )
        .ok();
        code = Code::No;
    }
    Ok(Report::new(out, &document)?.code(code))
}

/// The positions that the question is about, in order. A highest one would not do: a lower one may commit later, or
/// become a dead letter.
async fn select<DB: Store>(events: &Events<'_, DB>, parts: &[Filter]) -> Result<(Vec<i64>, Vec<Group>), idem::Error> {
    let (mut positions, mut groups) = (BTreeSet::new(), BTreeMap::<_, u64>::new());
    for filter in parts {
        let mut page = events.outbox.list(filter, PAGE).await?;
        while let Some(last) = page.last().map(|entry| entry.position) {
            for entry in page.iter().filter(|entry| positions.insert(entry.position)) {
                let group = (entry.event.topic().to_owned(), entry.state.name());
                *groups.entry(group).or_default() += 1;
            }
            page = events.outbox.list(&filter.clone().after(last), PAGE).await?;
        }
    }
    let groups = groups.into_iter();
    let groups = groups.map(|((topic, state), events)| Group { topic, state, events });
    Ok((positions.into_iter().collect(), groups.collect()))
}

async fn apply<DB: Store>(
    events: &Events<'_, DB>,
    change: Change,
    filter: &Filter,
    positions: &[i64],
    changed: &mut u64,
) -> Result<(), idem::Error> {
    let mut pages: Vec<&[i64]> = positions.chunks(PAGE as usize).collect();
    // Once the event that holds a key is gone, a relay sends those behind it.
    if change == Change::Drop {
        pages.reverse();
    }
    for page in pages {
        let filter = filter.clone().positions(page.iter().copied());
        *changed += match change {
            Change::Retry => events.outbox.retry(&filter).await?,
            Change::Drop => events.outbox.discard(&filter).await?,
            Change::Resend => events.outbox.resend(&filter).await?,
        };
    }
    Ok(())
}

fn summary(groups: &[Group]) -> String {
    const FEW: usize = 10;
    let mut out = String::new();
    for Group { topic, state, events } in groups.iter().take(FEW) {
        writeln!(out, "{} for `{}`: {state}", count(*events), text::shown(topic)).ok();
    }
    if let rest @ 1.. = groups.iter().skip(FEW).map(|group| group.events).sum::<u64>() {
        writeln!(out, "and {} more", text::number(rest)).ok();
    }
    out
}
