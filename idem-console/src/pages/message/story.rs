//! Collects what the tables know about one message.

use idem::failures::{self, Attempts, Letter};
use idem::operator::{Claim, Record, State};
use idem::outbox::{self, EventId, Outgoing};
use idem::{Backend, effects, inbox};

use crate::app::App;
use crate::problem::{Problem, if_used};
use crate::text;
use crate::visit::Visit;

const MOST_CONSUMERS: usize = 1000;

const MOST_RECORDS: u32 = 50;

/// The most claims of one message whose published events are looked up.
const MOST_CAUSES: usize = 10;

/// How many of the newest events are searched for the event that a message came from. Event ids have no index.
const NEWEST_EVENTS: i64 = 50_000;

#[derive(Default)]
pub(super) struct Story {
    pub(super) claims: Vec<Claim>,
    pub(super) attempts: Vec<Attempts>,
    pub(super) effects: Vec<effects::Entry>,
    pub(super) letters: Vec<Letter>,
    /// The inbox's rows for the message: the message itself, and the copies that wait there for a single handler.
    pub(super) waiting: Vec<inbox::Entry>,
    /// The event that has the message's id.
    pub(super) origin: Option<outbox::Entry>,
    /// The events that the message's handlers have published.
    pub(super) events: Vec<outbox::Entry>,
    pub(super) received: Vec<Claim>,
    /// What operators have done, the newest first.
    pub(super) records: Vec<Record>,
    /// Notes for the visitor about what could not be searched, such as a missing table.
    pub(super) gaps: Vec<&'static str>,
}

impl Story {
    /// Collects what all tables know about the message with this id. A table that is missing is not an error, and only
    /// adds a note to `gaps`.
    pub(super) async fn read<DB: Backend>(app: &App<DB>, visit: &Visit, id: &str) -> Result<Self, Problem> {
        // List the keys under which the id may be stored: as it was typed, with `\` and `|` escaped as idem does in
        // keys, and each of those with the leading `|` of a business key.
        let mut keys = vec![id.to_owned(), id.replace('\\', "\\\\").replace('|', "\\|")];
        keys.extend(keys.clone().iter().map(|key| format!("|{key}")));
        keys.sort();
        keys.dedup();

        let mut story = Self {
            claims: claims(app, &keys).await?,
            waiting: inbox::Filter::all().id(id).list(&app.pool, 50).await?,
            ..Self::default()
        };

        // `if_used` returns `None` if a table is missing.
        if if_used(story.read_failures(app, &keys).await)?.is_none() {
            story
                .gaps
                .push("This database has no tables for attempts, dead letters and effects.");
        }

        // Add the pending retries that have this message id but another key. A handler's `key` need not be the message
        // id: it may be an order's number, for example.
        for key in app
            .letters
            .retried_keys(id)
            .await?
            .iter()
            .filter(|key| !keys.contains(key))
        {
            let all = app.letters.attempts(key).await?.into_iter();
            story.attempts.extend(all.filter(|attempts| attempts.retry.is_some()));
        }

        if if_used(story.read_events(app, id).await)?.is_none() {
            story.gaps.push("This database has no outbox.");
        }

        match app.actions(visit).history(&keys, MOST_RECORDS).await? {
            Some(records) => story.records = records,
            None => story.gaps.push(
                "Operators' changes are not recorded, because the table `idem_history` is missing or unreadable.",
            ),
        }
        Ok(story)
    }

    pub(super) fn is_empty(&self) -> bool {
        let rows = self.claims.len() + self.attempts.len() + self.effects.len() + self.letters.len();
        rows + self.waiting.len() == 0 && self.origin.is_none() && self.records.is_empty()
    }

    /// Returns the message's key as the tables spell it, from its first claim or effect.
    pub(super) fn stored_key(&self) -> Option<&str> {
        let of_claims = self.claims.iter().map(|claim| claim.key.as_str());
        of_claims
            .chain(self.effects.iter().map(|entry| entry.message.as_str()))
            .next()
    }

    /// Adds the attempt counters, the calls to external APIs (effects), and the dead letters that are stored under any
    /// of `keys`. `self.claims` must have been read before.
    async fn read_failures<DB: Backend>(&mut self, app: &App<DB>, keys: &[String]) -> Result<(), Problem> {
        let consumers = app.letters.consumers().await?;
        let mut filters = Vec::new();
        for key in keys {
            self.attempts.extend(app.letters.attempts(key).await?);
            self.effects.extend(app.ledger.of_message(key).await?);

            // Search each consumer's dead letters for the key, unless its leading `|` makes it a business key.
            if !key.starts_with('|') {
                filters.extend(
                    consumers
                        .iter()
                        .map(|name| failures::Filter::all().consumer(name).key(key)),
                );
            }
        }

        // Searches by business key and among archived dead letters are slow. Add them only if a claim (a handler's row
        // for this message) says that the message was dead-lettered or discarded.
        for claim in &self.claims {
            let filter = failures::Filter::all().consumer(&claim.consumer);
            match (claim.state, claim.key.strip_prefix('|')) {
                (State::GivenUp, Some(key)) => filters.push(filter.business_key(key)),
                (State::Discarded, None) => filters.push(filter.key(&claim.key).state(failures::State::Archived)),
                _ => {}
            }
        }

        crate::pages::effects::one::note_replays(app, &mut self.effects).await?;

        for filter in &filters {
            self.letters.extend(app.letters_of(filter).await?);
        }

        // Several filters may have found the same dead letter.
        self.letters.sort_by_key(|letter| letter.id);
        self.letters.dedup_by_key(|letter| letter.id);
        Ok(())
    }

    /// Reads the event that the message came from, the events that it published, and their receivers' claims.
    async fn read_events<DB: Backend>(&mut self, app: &App<DB>, id: &str) -> Result<(), Problem> {
        // Look for an event with the message's id, first among the unsent events and then among the sent ones. Event
        // ids have no index, so search only the newest.
        for is_sent in [false, true] {
            let last = app.outbox.last_position(is_sent).await?;
            if is_sent && last == 0 {
                self.gaps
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
        let done: Vec<&Claim> = self.claims.iter().filter(|claim| claim.state == State::Done).collect();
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
            self.gaps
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
