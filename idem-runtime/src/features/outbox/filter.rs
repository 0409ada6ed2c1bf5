//! Selects events for the operator's API.

use std::time::SystemTime;

use crate::backend::syntax::{Conditions, Syntax, milliseconds, one_of};
use crate::event::id::{EventId, key_hash};
use crate::features::outbox::entry::State;
use crate::features::outbox::outgoing::Outgoing;
use crate::features::outbox::queries::WITH_BLOCKS;

/// Selects the events that meet all of its conditions. Those that were sent are left out, unless the filter asks for
/// their state.
#[derive(Debug, Clone)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    pub(crate) state: Option<State>,
    holds_key: bool,
}

impl Filter {
    /// Selects all events.
    pub fn all() -> Self {
        Self {
            conditions: Conditions::default(),
            state: None,
            holds_key: false,
        }
    }

    /// Only events at these positions; none if there are no positions.
    pub fn positions(self, positions: impl IntoIterator<Item = i64>) -> Self {
        self.and(one_of("o.position", positions))
    }

    /// Only events with these ids. Unlike positions, ids have no index.
    pub fn ids(self, ids: impl IntoIterator<Item = EventId>) -> Self {
        self.and(one_of("o.id", ids.into_iter().map(|id| format!("'{id}'"))))
    }

    /// Only events at a higher position, for the next page of a list.
    pub fn after(self, position: i64) -> Self {
        self.and(format!("o.position > {position}"))
    }

    /// Only events with this key, in its stored form.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        let key = key.into();
        let hash = key_hash(&key);
        self.conditions.and_text("o.aggregateid", key);
        self.and(format!("o.key_hash = {hash}"))
    }

    /// Only events for this topic.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.conditions.and_text(Outgoing::TOPIC, topic.into());
        self
    }

    /// Only events in this state.
    pub fn state(mut self, state: State) -> Self {
        self.state = Some(state);
        self
    }

    /// Only events for which the later events of their key wait.
    pub fn holding_key(mut self) -> Self {
        self.holds_key = true;
        self
    }

    /// Only events that were published at this time or later.
    pub fn since(self, time: SystemTime) -> Self {
        self.and(format!("o.published_at >= {}", milliseconds(time)))
    }

    /// Only events that were published before this time.
    pub fn before(self, time: SystemTime) -> Self {
        self.and(format!("o.published_at < {}", milliseconds(time)))
    }

    /// Only refused events and dead letters.
    pub(crate) fn failed(self) -> Self {
        self.and("b.error IS NOT NULL".to_owned())
    }

    pub(super) fn and(mut self, condition: String) -> Self {
        self.conditions.and(condition);
        self
    }

    /// Returns the FROM and WHERE clauses. They call an event `o`, and its row in `idem_outbox_blocks` `b`.
    pub(super) fn clauses(&self, sql: &Syntax) -> String {
        let (tables, state) = match self.state {
            Some(State::Sent) => ("idem_outbox_sent o", "1 = 1".to_owned()),
            // Refused and dead-lettered events always have a row in `idem_outbox_blocks`. The redundant `IS NOT NULL`
            // lets the planner start from that small table.
            Some(state @ (State::Refused | State::Dead)) => (
                WITH_BLOCKS,
                format!("b.position IS NOT NULL AND {} = '{state}'", State::OF_ROW),
            ),
            Some(State::Later) => (
                WITH_BLOCKS,
                format!("o.not_before IS NOT NULL AND {} = 'later'", State::OF_ROW),
            ),
            Some(state) => (WITH_BLOCKS, format!("{} = '{state}'", State::OF_ROW)),
            None => (WITH_BLOCKS, "1 = 1".to_owned()),
        };

        // If asked, keep only the events that hold up later events of their key. A sent event never does.
        let state = match (self.holds_key, self.state) {
            (false, _) => state,
            (true, Some(State::Sent)) => "1 = 0".to_owned(),
            (true, _) => format!("b.holds IS NOT NULL AND {state}"),
        };
        format!("FROM {tables} WHERE {}", self.conditions.with(sql, state))
    }
}
