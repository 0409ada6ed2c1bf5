//! `idem outbox status`, `list` and `show` read the outbox.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use idem::Backend;
use idem::outbox::{Entry, Filter, RANGES, State};
use serde::Serialize;

use super::events::{Events, count};
use crate::args::EventFilterArgs;
use crate::commands::shared::{BYTES, Bytes, Page, beginning};
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Status {
    /// How many events are not sent yet.
    events: u64,
    /// How long the oldest due event has been waiting.
    oldest_seconds: Option<u64>,
    refused: u64,
    dead: u64,
    held_keys: u64,
    sent: u64,
    relays: u32,
    ranges_without_owner: u32,
    /// Other schemas in which events are due and no relay runs.
    schemas_without_relay: u64,
}

/// Runs `idem outbox status`: shows how many events are waiting or have failed, and whether relays are sending them.
pub(super) async fn status<DB: Backend>(events: &Events<'_, DB>) -> Result<Report, Failure> {
    let outbox = &events.table;
    let sent = Filter::all().state(State::Sent);
    let status = outbox.status().await.map_err(events.explain())?;
    let document = Status {
        events: outbox.count(&Filter::all()).await.map_err(events.explain())?,
        oldest_seconds: status.oldest.map(|age| age.as_secs()),
        refused: status.refused,
        dead: status.dead,
        held_keys: status.held_keys,
        sent: outbox.count(&sent).await.map_err(events.explain())?,
        relays: status.relays,
        ranges_without_owner: status.ranges_without_owner,
        schemas_without_relay: status.schemas_without_relay,
    };

    let oldest = document.oldest_seconds.map(|age| text::age(age.cast_signed()));
    let mut out = String::new();
    for (name, value) in [
        ("events", text::number(document.events)),
        ("oldest due", oldest.unwrap_or_else(|| "none".to_owned())),
        ("refused", text::number(status.refused)),
        ("dead", text::number(status.dead)),
        ("held keys", text::number(status.held_keys)),
        ("sent copies", text::number(document.sent)),
        ("relays", text::number(status.relays)),
    ] {
        writeln!(out, "{name:<12} {value}").ok();
    }

    // The relays divide the events' keys among themselves in `RANGES` ranges.
    if let unowned @ 1.. = status.ranges_without_owner {
        writeln!(
            out,
            "{unowned} of the {RANGES} ranges of ordering keys have no relay, so their events are not sent"
        )
        .ok();
    }

    if status.schemas_without_relay > 0 {
        out.push_str("events are waiting in other schemas, where no relay is running; `idem doctor` names them\n");
    }
    if status.dead > 0 {
        out.push_str("`idem outbox list --state dead` lists the events that need attention");
    }
    Report::new(out, &document)
}

#[derive(Serialize)]
struct ListDocument<'e> {
    #[serde(flatten)]
    page: Page,
    events: Vec<EntryJson<'e>>,
}

/// Runs `idem outbox list`: shows up to `limit` matching events, starting after the position `after`.
pub(super) async fn list<DB: Backend>(
    events: &Events<'_, DB>,
    args: &EventFilterArgs,
    after: Option<i64>,
    limit: u32,
) -> Result<Report, Failure> {
    let filter = events.filter(args);
    let rest = filter.clone().after(after.unwrap_or(0));

    // Read one extra row, from which `Page::cut` can tell whether another page follows.
    let entries = events.table.list(&rest, limit.saturating_add(1)).await;
    let mut entries = entries.map_err(events.explain())?;
    let total = events.table.count(&filter).await.map_err(events.explain())?;
    let document = ListDocument {
        page: Page::cut(&mut entries, limit, total, |entry| entry.position),
        events: entries.iter().map(EntryJson::from).collect(),
    };

    match total {
        0 if args.is_empty() => return Report::new("the outbox is empty", &document),
        0 => return Report::new("no event matches", &document),
        _ => {}
    }

    let rows = entries.iter().map(|entry| {
        [
            entry.position.to_string(),
            text::shown(entry.event.topic()),
            text::key(text::shown(entry.event.key().unwrap_or("(none)"))),
            entry.state.to_string(),
            text::number(entry.attempts),
            events.age(entry.event.published_at()),
            text::shown(entry.error.as_deref().unwrap_or_default()),
        ]
    });

    let text = document
        .page
        .text(["position", "topic"], rows.collect(), &count(total), after);
    Report::new(text, &document)
}

#[derive(Serialize)]
struct ShowDocument<'e> {
    #[serde(flatten)]
    entry: EntryJson<'e>,
    headers: BTreeMap<&'e str, &'e str>,
    payload: Bytes<'e>,
}

pub(super) fn show_command(position: i64, is_sent: bool) -> String {
    format!("idem outbox show {position}{}", if is_sent { " --sent" } else { "" })
}

async fn find<DB: Backend>(events: &Events<'_, DB>, position: i64, is_sent: bool) -> Result<Entry, Failure> {
    let mut filter = Filter::all().positions([position]);
    let mut words = ("the outbox has no event", "sent or dropped", "");
    if is_sent {
        filter = filter.state(State::Sent);
        words = ("there is no sent event", "dropped or pruned", " --state sent");
    }

    let entry = events.table.list(&filter, 1).await.map_err(events.explain())?.pop();
    let (none, gone, option) = words;
    entry.ok_or_else(|| {
        Failure::new(
            Code::No,
            format!("{none} at position {position}; it may have been {gone}"),
        )
        .remedy(format!("`idem outbox list{option}` shows the events that are left"))
    })
}

/// Runs `idem outbox show`: describes the event at `position`, or with `only_payload` writes just its payload.
/// `is_sent` looks among the kept copies of sent events, which have their own positions.
pub(super) async fn show<DB: Backend>(
    events: &Events<'_, DB>,
    position: i64,
    is_sent: bool,
    only_payload: bool,
) -> Result<Report, Failure> {
    let entry = &find(events, position, is_sent).await?;
    let event = &entry.event;
    if only_payload {
        return Ok(Report::bytes(event.payload()));
    }

    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        writeln!(out, "{name:<10} {}", text::shown(value)).ok();
    };

    line("position", &entry.position.to_string());
    line("id", event.id());
    line("name", event.name());
    line("topic", event.topic());
    line("key", event.key().unwrap_or("(none)"));
    let meaning = match entry.state {
        State::Later => "scheduled for later",
        State::Refused => "a relay will retry it",
        State::Dead => "retry or drop it",
        State::Sent => "a copy, which can be resent",
        _ => "for a relay, or for an earlier event of its ordering key",
    };

    let holds = if entry.holds_key {
        "; its ordering key is blocked"
    } else {
        ""
    };
    line("state", &format!("{} ({meaning}{holds})", entry.state));
    line("published", &events.time_and_age(event.published_at()));
    if let Some(due) = entry.due_at {
        line("due", &text::time(&text::rfc3339(due)));
    }
    if let Some(error) = &entry.error {
        line("attempts", &text::number(entry.attempts));
        line("error", error);
    }

    for (name, value) in event.headers() {
        line("header", &terminal::clip(&format!("{name}: {value}"), BYTES));
    }

    line("payload", &text::count(event.payload().len() as u64, "byte", "bytes"));

    // The text ends with the payload's first lines, and names this command for seeing the rest.
    let show = show_command(entry.position, entry.state == State::Sent);
    let document = ShowDocument {
        entry: EntryJson::from(entry),
        headers: event.headers().collect(),
        payload: Bytes::new(event.payload()),
    };

    Report::new(out + &beginning(&show, event.payload()), &document)
}

#[derive(Serialize)]
struct EntryJson<'e> {
    position: i64,
    id: &'e str,
    name: &'e str,
    topic: &'e str,
    key: Option<&'e str>,
    state: &'static str,
    holds_key: bool,
    attempts: u32,
    published_at: String,
    due_at: Option<String>,
    error: Option<&'e str>,
}

impl<'e> From<&'e Entry> for EntryJson<'e> {
    fn from(entry: &'e Entry) -> Self {
        let event = &entry.event;
        Self {
            position: entry.position,
            id: event.id(),
            name: event.name(),
            topic: event.topic(),
            key: event.key(),
            state: entry.state.name(),
            holds_key: entry.holds_key,
            attempts: entry.attempts,
            published_at: text::rfc3339(event.published_at()),
            due_at: entry.due_at.map(text::rfc3339),
            error: entry.error.as_deref(),
        }
    }
}
