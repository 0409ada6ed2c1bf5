use std::fmt::Write as _;

use idem::outbox::{Filter, RANGES, State};
use serde::Serialize;

use super::events::Events;
use crate::failure::Failure;
use crate::report::Report;
use crate::store::Store;
use crate::text;

#[derive(Serialize)]
struct Document {
    /// In any state but `sent`.
    events: u64,
    /// How long the first event that is due has been so.
    oldest_seconds: Option<u64>,
    refused: u64,
    dead: u64,
    held_keys: u64,
    sent: u64,
    relays: u32,
    ranges_without_owner: u32,
}

pub(super) async fn run<DB: Store>(events: &Events<'_, DB>) -> Result<Report, Failure> {
    let (outbox, sent) = (&events.outbox, Filter::all().state(State::Sent));
    let status = outbox.status().await.map_err(events.explain())?;
    let document = Document {
        events: outbox.count(&Filter::all()).await.map_err(events.explain())?,
        oldest_seconds: status.oldest.map(|age| age.as_secs()),
        refused: status.refused,
        dead: status.dead,
        held_keys: status.held_keys,
        sent: outbox.count(&sent).await.map_err(events.explain())?,
        relays: status.relays,
        ranges_without_owner: status.ranges_without_owner,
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
    if let unowned @ 1.. = status.ranges_without_owner {
        writeln!(
            out,
            "{unowned} of the {RANGES} ranges of keys have no relay, so their events are not sent"
        )
        .ok();
    }
    if status.dead > 0 {
        out.push_str("`idem outbox list --state dead` shows what waits for you");
    }
    Report::new(out, &document)
}
