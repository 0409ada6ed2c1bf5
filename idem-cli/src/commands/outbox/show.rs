use std::collections::BTreeMap;
use std::fmt::Write as _;

use idem::outbox::{Entry, Filter, State};
use serde::Serialize;

use super::events::{Events, OfEntry};
use crate::commands::payload::{BYTES, Bytes, beginning};
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::store::Store;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'e> {
    #[serde(flatten)]
    entry: OfEntry<'e>,
    headers: BTreeMap<&'e str, &'e str>,
    payload: Bytes<'e>,
}

pub(super) fn command(position: i64, is_sent: bool) -> String {
    format!("idem outbox show {position}{}", if is_sent { " --sent" } else { "" })
}

pub(super) async fn find<DB: Store>(events: &Events<'_, DB>, position: i64, is_sent: bool) -> Result<Entry, Failure> {
    let mut filter = Filter::all().positions([position]);
    let mut words = ("the outbox has no event", "sent or dropped", "");
    if is_sent {
        filter = filter.state(State::Sent);
        words = ("there is no sent event", "dropped or pruned", " --state sent");
    }
    let entry = events.outbox.list(&filter, 1).await.map_err(events.explain())?.pop();
    let (none, gone, option) = words;
    entry.ok_or_else(|| {
        Failure::new(
            Code::No,
            format!("{none} at position {position}; it may have been {gone}"),
        )
        .remedy(format!("`idem outbox list{option}` shows the events that are left"))
    })
}

pub(super) fn report<DB: Store>(events: &Events<'_, DB>, entry: &Entry) -> Result<Report, Failure> {
    let event = &entry.event;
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
        State::Later => "not before its time",
        State::Refused => "a relay tries it again",
        State::Dead => "retry or drop it",
        State::Sent => "a copy, which can be resent",
        _ => "for a relay, or for an earlier event of its key",
    };
    let holds = if entry.holds_key { "; its key waits" } else { "" };
    line("state", &format!("{} ({meaning}{holds})", entry.state));
    let (time, published) = (|time| text::time(&text::rfc3339(time)), event.published_at());
    let age = events.clock.age(published);
    line("published", &format!("{} ({age} ago)", time(published)));
    if let Some(due) = entry.due_at {
        line("due", &time(due));
    }
    if let Some(error) = &entry.error {
        line("attempts", &text::number(entry.attempts));
        line("error", error);
    }
    for (name, value) in event.headers() {
        line("header", &terminal::clip(&format!("{name}: {value}"), BYTES));
    }
    line("payload", &text::count(event.payload().len() as u64, "byte", "bytes"));
    let show = command(entry.position, entry.state == State::Sent);
    let document = Document {
        entry: OfEntry::from(entry),
        headers: event.headers().collect(),
        payload: Bytes::of(event.payload()),
    };
    Report::new(out + &beginning(&show, event.payload()), &document)
}
