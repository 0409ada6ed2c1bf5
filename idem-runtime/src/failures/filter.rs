use std::time::SystemTime;

use crate::database::portable::conditions::Conditions;
use crate::database::portable::{milliseconds, one_of};
use crate::database::which::Kind;
use crate::failures::letter::State;

/// Selects the dead letters that meet all of its conditions. Archived letters are left out, unless it asks for their
/// state.
#[derive(Debug, Clone)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    state: Option<State>,
}

impl Filter {
    /// Selects all letters.
    pub fn all() -> Self {
        Self {
            conditions: Conditions::default(),
            state: None,
        }
    }

    /// Only letters with these ids; none if there are no ids.
    pub fn ids(self, ids: impl IntoIterator<Item = i64>) -> Self {
        self.and(one_of("id", ids))
    }

    /// Only letters with a higher id, for the next page of a list.
    pub fn after(self, id: i64) -> Self {
        self.and(format!("id > {id}"))
    }

    /// Only letters of this consumer.
    pub fn consumer(mut self, consumer: impl Into<String>) -> Self {
        self.conditions.and_text("consumer", consumer.into());
        self
    }

    /// Only letters whose message has this key, in its stored form.
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.conditions.and_text("message_id", key.into());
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

    fn and(mut self, condition: String) -> Self {
        self.conditions.and(condition);
        self
    }

    pub(crate) fn condition(&self, sql: Kind) -> String {
        let state = match self.state {
            Some(state) => format!("state = '{state}'"),
            None => "state <> 'archived'".to_owned(),
        };
        self.conditions.with(sql, state)
    }
}
