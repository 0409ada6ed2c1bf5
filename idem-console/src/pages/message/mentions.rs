//! Shows the dead letters, inbox messages and outbox events that mention a message's id, but are stored under another
//! id.

use idem::failures::Letter;
use idem::operator::{Mentions, Scope};
use idem::replicas::Replicas;
use idem::{Backend, failures, inbox, outbox};
use maud::{Html, html};

use crate::app::App;
use crate::pages::message::story::Story;
use crate::pages::{self, rows};
use crate::problem::Problem;
use crate::text::number;
use crate::visit::Visit;

/// The rows that mention the searched id.
#[derive(Default)]
pub(super) struct Matches {
    letters: Vec<Letter>,
    waiting: Vec<inbox::Entry>,
    events: Vec<outbox::Entry>,
    has_more: bool,
}

impl Matches {
    /// Searches for rows that mention the id. Leaves out those in `story`, which holds the rows that are stored under
    /// that id.
    pub(super) async fn read<DB: Backend>(
        app: &App<DB>,
        visit: &Visit,
        id: &str,
        story: &Story,
    ) -> Result<Self, Problem> {
        // If data is hidden, search only ids. A search in payloads would let a visitor guess them one character at a
        // time.
        let scope = if visit.shows_data() {
            Scope::Contents
        } else {
            Scope::Ids
        };

        // The search returns only ids and positions: of dead letters, inbox messages, unsent events and sent events.
        // Each list is cut off at `Mentions::MOST`.
        let Mentions {
            letters,
            waiting,
            events,
            sent,
            ..
        } = app.actions(visit).mentions(id, scope).await?;
        let mut found = Self {
            has_more: [&letters, &waiting, &events, &sent]
                .iter()
                .any(|ids| ids.len() >= Mentions::MOST as usize),
            ..Self::default()
        };

        // Load the rows of each kind, and drop those that `story` already has.
        if !letters.is_empty() {
            found.letters = app
                .letters
                .list(&failures::Filter::all().ids(letters), Mentions::MOST)
                .await?;
            found
                .letters
                .retain(|letter| story.trace.letters.iter().all(|known| known.id != letter.id));
        }

        if !waiting.is_empty() {
            found.waiting = inbox::Filter::all()
                .positions(waiting)
                .list(&app.pool, usize::MAX)
                .await?;
            found
                .waiting
                .retain(|entry| story.trace.waiting.iter().all(|known| known.position != entry.position));
        }

        let all = outbox::Filter::all;
        for (filter, positions) in [(all(), events), (all().state(outbox::State::Sent), sent)] {
            if !positions.is_empty() {
                found
                    .events
                    .extend(app.outbox.list(&filter.positions(positions), Mentions::MOST).await?);
            }
        }

        // `origin` is the event that the message itself came from.
        let known = || story.events.iter().chain(&story.origin);
        found
            .events
            .retain(|entry| known().all(|known| known.event.id() != entry.event.id()));
        Ok(found)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.letters.len() + self.waiting.len() + self.events.len() == 0
    }

    pub(super) fn card(&self, visit: &Visit, replicas: &Replicas) -> Html {
        html! {
            @if !self.is_empty() {
                section.card id="mentions" {
                    div.head { h2 { "Mentioned in" } span.faint { "dead letters, waiting messages and events" } }
                    ul.rows {
                        @for letter in &self.letters { li { (rows::letter(visit, letter)) } }
                        @for entry in &self.waiting { (pages::inbox::entry(visit, entry, replicas)) }
                        @for entry in &self.events { li { (rows::event(visit, entry)) } }
                    }
                    @if self.has_more { p.pad.faint { "Only the newest " (Mentions::MOST) " of each kind are shown." } }
                }
            }
        }
    }
}

/// Returns a sentence that says which rows the search covers.
pub(super) fn bounds(visit: &Visit) -> String {
    let rows = format!(
        "the newest {} dead letters, waiting messages and events",
        number(Mentions::ROWS.into())
    );
    if visit.shows_data() {
        let size = Mentions::BYTES >> 10;
        format!("Payloads are searched in {rows}: their first {size} KiB, unless they are compressed.")
    } else {
        format!("Payloads are hidden, so they are not searched. Other ids and keys are searched in {rows}.")
    }
}
