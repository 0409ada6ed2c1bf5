//! Selects rows of `idem_effects`, and writes that selection as a condition in SQL.

use std::ops::Range;
use std::time::SystemTime;

use crate::backend::ledger::NOT_APPLIED;
use crate::backend::syntax::{Conditions, Syntax, milliseconds, one_of};
use crate::features::effects::entry::{Entry, Status};

/// Selects the entries of the ledger that meet all of its conditions. [Applied](Status::Applied) and
/// [replaced](Status::Replaced) ones are left out, unless it asks for that status.
#[derive(Debug, Clone)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    status: Option<Status>,
    messages: Option<Vec<String>>,
    pub(super) needs_attention: bool,
}

impl Filter {
    /// Selects all effects whose message has not been processed.
    pub fn all() -> Self {
        Self {
            conditions: Conditions::default(),
            status: None,
            messages: None,
            needs_attention: false,
        }
    }

    /// Only effects of this consumer.
    pub fn consumer(mut self, consumer: impl Into<String>) -> Self {
        self.conditions.and_text("consumer", consumer.into());
        self
    }

    /// Only effects with this name.
    pub fn effect(mut self, name: impl Into<String>) -> Self {
        self.conditions.and_text("effect", name.into());
        self
    }

    /// Only effects that were first called, under their present key, in this period.
    pub fn started(mut self, period: Range<SystemTime>) -> Self {
        let [since, until] = [period.start, period.end].map(milliseconds);
        self.conditions
            .and(format!("first_at >= {since} AND first_at < {until}"));
        self
    }

    /// Only effects of the message with this key, written as in [`Entry::message`].
    pub fn message(mut self, key: impl Into<String>) -> Self {
        self.conditions.and_text("message_id", key.into());
        self
    }

    /// Like [`message`](Self::message), for any of these keys; none if there are no keys.
    pub fn messages(mut self, keys: impl IntoIterator<Item = String>) -> Self {
        self.messages = Some(keys.into_iter().collect());
        self
    }

    /// Only effects of the message in the [dead letter](crate::failures::Letter) with this id.
    pub fn letter(mut self, id: i64) -> Self {
        self.conditions.and(format!(
            "(consumer, message_id) IN \
             (SELECT l.consumer, coalesce(l.business_key, l.message_id) FROM idem_dead_letters AS l WHERE l.id = {id})"
        ));
        self
    }

    /// Only effects with this status.
    pub fn status(mut self, status: Status) -> Self {
        self.status = Some(status);
        self
    }

    /// Only the effects that [`Ledger::needing_attention`](crate::effects::Ledger::needing_attention) counts.
    pub fn needing_attention(mut self) -> Self {
        self.needs_attention = true;
        self
    }

    /// Only effects that are listed after this one, for the next page.
    pub fn after(mut self, entry: &Entry) -> Self {
        let time = milliseconds(entry.first_at);
        let key = if entry.is_replaced {
            entry.key.replaced()
        } else {
            entry.key.to_string()
        };
        self.conditions
            .and(format!("(first_at, effect_key) > ({time}, '{key}')"));
        self
    }

    /// Returns the filter as an SQL condition. `status` is the SQL expression that computes a row's status.
    pub(crate) fn condition(&self, sql: &Syntax, status: &str) -> String {
        let status = match self.status {
            Some(wanted @ (Status::Applied | Status::Replaced)) => format!("{status} = '{wanted}'"),
            Some(wanted) => format!("applied = {NOT_APPLIED} AND {status} = '{wanted}'"),
            None => format!("applied = {NOT_APPLIED} AND {status} NOT IN ('applied', 'replaced')"),
        };
        let mut conditions = self.conditions.clone();
        if let Some(keys) = &self.messages {
            conditions.and(one_of("message_id", keys.iter().map(|key| sql.literal(key))));
        }
        conditions.with(sql, status)
    }
}
