use serde::Serialize;

use super::events::{Events, OfEntry, count};
use crate::args::EventFilterArgs;
use crate::failure::Failure;
use crate::report::Report;
use crate::store::Store;
use crate::text::{self, Align};

#[derive(Serialize)]
struct Document<'e> {
    /// On all pages.
    total: u64,
    /// What --after takes for the next page, if there is one.
    next_after: Option<i64>,
    events: Vec<OfEntry<'e>>,
}

pub(super) async fn run<DB: Store>(
    events: &Events<'_, DB>,
    args: &EventFilterArgs,
    after: Option<i64>,
    limit: u32,
) -> Result<Report, Failure> {
    let filter = events.filter(args);
    let rest = filter.clone().after(after.unwrap_or(0));
    let page = events.outbox.list(&rest, limit.saturating_add(1)).await;
    let mut page = page.map_err(events.explain())?;
    let has_more = page.len() > limit as usize;
    page.truncate(limit as usize);
    let document = Document {
        total: events.outbox.count(&filter).await.map_err(events.explain())?,
        next_after: page.last().filter(|_| has_more).map(|entry| entry.position),
        events: page.iter().map(OfEntry::from).collect(),
    };
    if document.total == 0 {
        let none = if args.is_empty() {
            "the outbox is empty"
        } else {
            "no event matches"
        };
        return Report::new(none, &document);
    }
    let mut table = text::Table::new(&[
        ("position", Align::Right),
        ("topic", Align::Left),
        ("key", Align::Left),
        ("state", Align::Left),
        ("attempts", Align::Right),
        ("age", Align::Right),
        ("error", Align::Left),
    ]);
    for entry in &page {
        table.row([
            entry.position.to_string(),
            text::shown(entry.event.topic()),
            text::key(text::shown(entry.event.key().unwrap_or("(none)"))),
            entry.state.to_string(),
            text::number(entry.attempts),
            events.clock.age(entry.event.published_at()),
            text::shown(entry.error.as_deref().unwrap_or_default()),
        ]);
    }
    table.clip_last_column();
    let foot = text::page(page.len(), count(document.total), after, document.next_after);
    Report::new(format!("{table}{foot}"), &document)
}
