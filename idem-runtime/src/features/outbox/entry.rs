//! An event as the operator's API lists it, and its states.

use std::fmt;
use std::time::SystemTime;

use crate::backend::query::Row;
use crate::features::outbox::outgoing::Outgoing;
use crate::message::tombstone::time_of;

/// An event in the outbox, and how it has fared.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Entry {
    /// The event's position in the outbox. Events that were [sent](State::Sent) are numbered separately.
    pub position: i64,
    /// Why the event is still in the outbox.
    pub state: State,
    /// How often the broker has refused the event since it was published or retried.
    pub attempts: u32,
    /// When the event is tried next, if that is set.
    pub due_at: Option<SystemTime>,
    /// Whether the later events of its key wait for it.
    pub holds_key: bool,
    /// Why the event last failed.
    pub error: Option<String>,
    /// The event itself.
    pub event: Outgoing,
}

impl Entry {
    /// Returns the columns that [`read`](Self::read) expects, for an event `o` and its row `b` in `idem_outbox_blocks`.
    /// Sent events have no such row.
    pub(super) fn columns(state: Option<State>) -> String {
        let name = State::OF_ROW;
        let event = Outgoing::COLUMNS;
        match state {
            Some(State::Sent) => format!("o.position, 'sent', 0, NULL, NULL, NULL, {event}"),
            _ => format!("o.position, {name}, b.attempts, b.due_at, b.holds, b.error, {event}"),
        }
    }

    pub(super) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            position: row.number(0)?,
            state: State::named(&row.text(1)?),
            attempts: row.count(2)?,
            due_at: row.optional_number(3)?.map(time_of),
            holds_key: row.optional_number(4)?.is_some(),
            error: row.optional_text(5)?,
            event: Outgoing::read(row, 6)?,
        })
    }
}

/// Why an event is in the outbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum State {
    /// The event waits for a relay, or for an earlier event of its key.
    Waiting,
    /// The event was published with [`not_before`](crate::Event::not_before).
    Later,
    /// The broker has refused the event, or has been unavailable for a while. The event will be tried again.
    Refused,
    /// The event is a dead letter, and stays until it is retried or discarded.
    Dead,
    /// The broker has confirmed the event, and the relay [keeps a copy](crate::outbox::Relay::keep_sent).
    Sent,
}

impl State {
    /// Every state.
    pub const ALL: [Self; 5] = [Self::Waiting, Self::Later, Self::Refused, Self::Dead, Self::Sent];

    /// The SQL expression that computes the name of an event's state, from the event `o` and its row `b` in
    /// `idem_outbox_blocks`.
    pub(super) const OF_ROW: &str = "CASE WHEN b.position IS NOT NULL AND b.due_at IS NULL THEN 'dead' \
        WHEN b.error IS NOT NULL THEN 'refused' WHEN o.not_before IS NOT NULL THEN 'later' ELSE 'waiting' END";

    /// Parses a state. A name that this release does not know counts as waiting.
    pub(super) fn named(name: &str) -> Self {
        let state = Self::ALL.into_iter().find(|known| known.name() == name);
        state.unwrap_or(Self::Waiting)
    }

    /// The state's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Later => "later",
            Self::Refused => "refused",
            Self::Dead => "dead",
            Self::Sent => "sent",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
