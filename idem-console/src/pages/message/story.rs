//! Adds the events that a message has come from or caused to its trace.

use idem::Backend;
use idem::operator::{Claim, State, Trace};
use idem::outbox::{self, EventId, Outgoing};

use crate::app::App;
use crate::problem::{Problem, if_used};
use crate::text;
use crate::visit::Visit;

const MOST_CONSUMERS: usize = 1000;

/// The most claims of one message whose published events are looked up.
const MOST_CAUSES: usize = 10;

/// How many of the newest events are searched for the event that a message came from. Event ids have no index.
const NEWEST_EVENTS: i64 = 50_000;

#[derive(Default)]
pub(super) struct Story {
    pub(super) trace: Trace,
    /// When it was read, in milliseconds since 1970 by the database's clock.
    pub(super) as_of: i64,
    /// The event that has the message's id.
    pub(super) origin: Option<outbox::Entry>,
    /// The events that the message's handlers have published.
    pub(super) events: Vec<outbox::Entry>,
    pub(super) received: Vec<Claim>,
}

impl Story {
    /// Collects what all tables know about the message with this id. A table that is missing is not an error, and only
    /// adds a note to the trace's gaps.
    pub(super) async fn read<DB: Backend>(app: &App<DB>, visit: &Visit, id: &str) -> Result<Self, Problem> {
        let shape = app.claims.shape().await?;
        if !shape.missing_columns.is_empty() {
            return Err(Problem::no_claims(&shape.place));
        }
        let mut story = Self {
            as_of: text::milliseconds(text::from_rfc3339(&app.claims.now().await?)),
            trace: app.actions(visit).trace(id).await?,
            ..Self::default()
        };
        crate::pages::effects::one::note_replays(app, &mut story.trace.effects).await?;

        // `if_used` returns `None` if a table is missing.
        if if_used(story.read_events(app, id).await)?.is_none() {
            story.trace.gaps.push("This database has no outbox.");
        }
        Ok(story)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.trace.is_empty() && self.origin.is_none()
    }

    /// Reads the event that the message came from, the events that it published, and their receivers' claims.
    async fn read_events<DB: Backend>(&mut self, app: &App<DB>, id: &str) -> Result<(), Problem> {
        // Look for an event with the message's id, first among the unsent events and then among the sent ones. Event
        // ids have no index, so search only the newest.
        for is_sent in [false, true] {
            let last = app.outbox.last_position(is_sent).await?;
            if is_sent && last == 0 {
                self.trace
                    .gaps
                    .push("Sent events are not kept, because the relay does not use `keep_sent`.");
            }
            if self.origin.is_none()
                && let Ok(id) = id.parse::<EventId>()
            {
                let filter = outbox::Filter::all().ids([id]).after(last - NEWEST_EVENTS);
                let filter = if is_sent {
                    filter.state(outbox::State::Sent)
                } else {
                    filter
                };
                self.origin = app.outbox.list(&filter, 1).await?.pop();
            }
        }

        // For each handler that has processed the message, find the events that it published.
        let done: Vec<&Claim> = self
            .trace
            .claims
            .iter()
            .filter(|claim| claim.state == State::Done)
            .collect();
        let mut is_partial = done.len() > MOST_CAUSES;
        for claim in done.into_iter().take(MOST_CAUSES) {
            let at = text::from_rfc3339(&claim.processed_at.rfc3339);
            let caused = app
                .outbox
                .caused_by(&claim.consumer, &claim.key, claim.version, at)
                .await?;
            is_partial |= caused.is_partial;
            for entry in caused.events {
                if self.events.iter().all(|known| known.event.id() != entry.event.id()) {
                    self.events.push(entry);
                }
            }
        }

        if is_partial {
            self.trace
                .gaps
                .push("Only the events that came soon after each claim were searched, so some may be missing.");
        }

        // An event's id is the id of the message that it becomes, so claims under those ids show who has received them.
        let ids: Vec<String> = self.events.iter().map(|entry| entry.event.id().to_owned()).collect();
        if !ids.is_empty() {
            self.received = claims(app, &ids).await?;
        }
        Ok(())
    }
}

/// The claims that any consumer has for these keys.
pub(crate) async fn claims<DB: Backend>(app: &App<DB>, keys: &[String]) -> Result<Vec<Claim>, Problem> {
    let shape = app.claims.shape().await?;
    let mut claims = Vec::new();
    if !shape.missing_columns.is_empty() {
        return Err(Problem::no_claims(&shape.place));
    }
    for table in shape.tables() {
        let consumers = app.claims.consumers(table, MOST_CONSUMERS).await?;
        claims.extend(app.claims.find_among(table, &consumers, keys).await?);
    }
    Ok(claims)
}

/// Returns the id of the message whose handler published this event.
pub(crate) fn cause_of(event: &Outgoing) -> Option<&str> {
    event
        .headers()
        .find(|(name, _)| *name == "causation-id")
        .map(|(_, id)| id)
}
