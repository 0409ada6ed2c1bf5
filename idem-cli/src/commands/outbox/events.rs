//! What all actions share: the table, filters, and an event as JSON.

use idem::Outbox;
use idem::outbox::{Entry, Filter};
use serde::Serialize;
use sqlx::Pool;

use crate::args::EventFilterArgs;
use crate::commands::clock::Clock;
use crate::database::Database;
use crate::failure::Failure;
use crate::store::Store;
use crate::text;

pub(super) struct Events<'d, DB: Store> {
    pub(super) outbox: Outbox<DB>,
    pub(super) database: &'d Database,
    pub(super) clock: Clock,
    rights: &'static str,
}

impl<'d, DB: Store> Events<'d, DB> {
    pub(super) async fn open(pool: &Pool<DB>, database: &'d Database, rights: &'static str) -> Result<Self, Failure> {
        Ok(Self {
            outbox: Outbox::new(pool),
            database,
            clock: Clock::read(pool, database, rights).await?,
            rights,
        })
    }

    pub(super) fn explain(&self) -> impl Fn(idem::Error) -> Failure {
        let explain = self.database.explain(self.rights);
        move |error| explain(error.into())
    }

    pub(super) fn filter(&self, args: &EventFilterArgs) -> Filter {
        let mut filter = Filter::all();
        if !args.positions.is_empty() {
            filter = filter.positions(args.positions.iter().copied());
        }
        if !args.ids.is_empty() {
            filter = filter.ids(args.ids.iter().copied());
        }
        if let Some(key) = &args.key {
            filter = filter.key(key);
        }
        if let Some(topic) = &args.topic {
            filter = filter.topic(topic);
        }
        if let Some(state) = args.state {
            filter = filter.state(state.into());
        }
        if let Some(since) = args.since {
            filter = filter.since(self.clock.time(since));
        }
        if let Some(before) = args.before {
            filter = filter.before(self.clock.time(before));
        }
        filter
    }
}

pub(super) fn count(events: u64) -> String {
    text::count(events, "event", "events")
}

#[derive(Serialize)]
pub(super) struct OfEntry<'e> {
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

impl<'e> From<&'e Entry> for OfEntry<'e> {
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
