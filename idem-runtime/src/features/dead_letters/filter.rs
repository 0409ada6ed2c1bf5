//! Selects dead letters, and writes that selection as a condition in SQL.

use std::time::SystemTime;

use crate::backend::ledger;
use crate::backend::letters::{ACTION, has_id, is_of_others};
use crate::backend::syntax::{Conditions, Syntax, milliseconds, one_of};
use crate::features::dead_letters::entry::State;

/// Selects the dead letters that meet all of its conditions. Archived letters are left out, unless it asks for their
/// state.
#[derive(Debug, Clone)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    pub(crate) state: Option<State>,
    /// Whether the filter names one dead letter by its id.
    pub(crate) names_one: bool,
    pub(super) keys: Vec<String>,
    pub(crate) effects: Vec<String>,
    is_settled: bool,
}

impl Filter {
    /// Selects all letters.
    pub fn all() -> Self {
        Self {
            conditions: Conditions::default(),
            state: None,
            names_one: false,
            keys: Vec::new(),
            effects: Vec::new(),
            is_settled: false,
        }
    }

    /// Only letters with these ids; none if there are no ids.
    pub fn ids(mut self, ids: impl IntoIterator<Item = i64>) -> Self {
        let ids: Vec<i64> = ids.into_iter().collect();
        self.names_one |= ids.len() == 1;
        self.and(one_of("id", ids))
    }

    /// Only letters with a higher id, for the next page of a list.
    pub fn after(self, id: i64) -> Self {
        self.and(format!("id > {id}"))
    }

    /// Only letters with this id or a lower one.
    pub fn up_to(self, id: i64) -> Self {
        self.and(format!("id <= {id}"))
    }

    /// Only letters that are not marked for replay.
    pub fn unmarked(self) -> Self {
        self.and("state <> 'replay'".to_owned())
    }

    /// Only letters whose message has this business key, which is written without a leading `|`.
    pub fn business_key(mut self, key: &str) -> Self {
        self.conditions.and_text("business_key", format!("|{key}"));
        self
    }

    /// Only letters of this consumer.
    pub fn consumer(mut self, consumer: impl Into<String>) -> Self {
        self.conditions.and_text("consumer", consumer.into());
        self
    }

    /// Only letters whose message has this key, in its stored form. A letter without a key is found by its
    /// [`message_id`](crate::failures::Letter::message_id).
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.keys.push(key.into());
        self
    }

    /// Only letters of the [`Group`](crate::failures::Group) with this id.
    pub fn group(mut self, id: impl Into<String>) -> Self {
        self.conditions.and_text("error_group", id.into());
        self
    }

    /// Only letters in this state.
    pub fn state(mut self, state: State) -> Self {
        self.state = Some(state);
        self
    }

    /// Only letters that last failed at this time or later.
    pub fn since(self, time: SystemTime) -> Self {
        self.and(format!("last_at >= {}", milliseconds(time)))
    }

    /// Only letters that last failed before this time.
    pub fn before(self, time: SystemTime) -> Self {
        self.and(format!("last_at < {}", milliseconds(time)))
    }

    /// Only letters that are safe to drop: their message has no effect that happened, or may have happened, without
    /// being applied. The pruner discards only these.
    pub fn settled(mut self) -> Self {
        self.is_settled = true;
        self
    }

    fn and(mut self, condition: String) -> Self {
        self.conditions.and(condition);
        self
    }

    /// Returns the filter as an SQL condition on `idem_dead_letters`.
    pub(crate) fn condition(&self, sql: &'static Syntax) -> String {
        let state = match self.state {
            Some(state) => format!("state = '{state}'"),
            None => "state <> 'archived'".to_owned(),
        };

        let mut conditions = self.conditions.clone();

        // A dead letter without a key is found by its message's id instead.
        for key in self.keys.iter().map(|key| sql.literal(key)) {
            conditions.and(format!("(message_id = {key} OR {})", has_id(sql, &key)));
        }

        // Keep the dead letters of the message for which the effect with this idempotency key was called, whether by
        // the dead letter's own handler or by another one.
        for key in self.effects.iter().map(|key| sql.literal(key)) {
            let effect = format!(
                "effect_key = {key} AND ((e.consumer, e.message_id) = ({ACTION}) OR {})",
                is_of_others(sql)
            );
            conditions.and(format!("EXISTS (SELECT 1 FROM idem_effects AS e WHERE {effect})"));
        }

        if self.is_settled {
            conditions.and(ledger::is_settled(sql));
        }
        conditions.with(sql, state)
    }
}
