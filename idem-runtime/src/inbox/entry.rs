//! The inbox's rows as operators see them.

use std::time::{Duration, SystemTime};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::backend::syntax::{Conditions, Syntax, one_of};
use crate::backend::tables::INBOX_TABLE;
use crate::error::Error;
use crate::inbox::statements::{read, run};
use crate::inbox::wait::{MISSING_ROW, holder};
use crate::message::tombstone::time_of;

/// What a row waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum State {
    /// It is due, and waits for a process to take it.
    Ready,
    /// A process has taken it.
    Taken,
    /// It was sent with a delay.
    Delayed,
    /// An earlier message of its key has to go first.
    Behind,
    /// Its handler has failed, and has attempts left.
    Failed,
    /// Its handler has met an outage.
    Outage,
    /// An earlier version is still to come.
    Early,
    /// Another delivery of the message, or a call to a provider, is under way.
    InFlight,
}

impl State {
    /// All states.
    pub const ALL: &[Self] = &[
        Self::Ready,
        Self::Taken,
        Self::Delayed,
        Self::Behind,
        Self::Failed,
        Self::Outage,
        Self::Early,
        Self::InFlight,
    ];

    /// The variant's name in snake case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Taken => "taken",
            Self::Delayed => "delayed",
            Self::Behind => "behind",
            Self::Failed => "failed",
            Self::Outage => "outage",
            Self::Early => "early",
            Self::InFlight => "in_flight",
        }
    }

    /// A row's present state. Its column has the reason for its last wait, which a paused handler makes last.
    fn expression(sql: &Syntax) -> String {
        format!(
            "CASE WHEN due_at IS NULL THEN 'behind' WHEN due_at > {} THEN \
               CASE WHEN owner <> 0 THEN 'taken' WHEN state = '{MISSING_ROW}' THEN 'failed' ELSE state END \
             WHEN state = 'outage' THEN state ELSE 'ready' END",
            sql.now
        )
    }

    fn read(row: &dyn Row, column: usize) -> sqlx::Result<Self> {
        let name = row.text(column)?;
        let known = Self::ALL.iter().find(|state| state.name() == name);
        Ok(known.copied().unwrap_or(Self::Delayed))
    }
}

/// A message, or one handler's waiting copy of it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The row's number.
    pub position: i64,
    /// The name of the inbox, or of the consumer whose broker delivered the message.
    pub queue: String,
    /// The `consumer` of the handler that a copy waits for. A message for all its handlers has none.
    pub handler: Option<String>,
    /// The message's id.
    pub id: String,
    /// The message's topic.
    pub topic: String,
    /// What it waits for.
    pub state: State,
    /// The number of its next attempt.
    pub attempt: u32,
    /// When it is due, or when its lease ends. `None` behind another message.
    pub due: Option<SystemTime>,
    /// The handler's last error.
    pub error: Option<String>,
    /// For a copy that is [behind](State::Behind) an earlier message of another handler, that handler's `consumer`.
    pub held_up_by: Option<String>,
}

impl Entry {
    pub(crate) fn select(sql: &Syntax, filter: &Filter, limit: usize) -> String {
        format!(
            "SELECT id, queue, handler, message_id, topic, {}, attempt, due_at, error FROM idem_inbox WHERE {} \
             ORDER BY id LIMIT {}",
            State::expression(sql),
            filter.condition(sql),
            limit.min(u32::MAX as usize)
        )
    }

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let state = State::read(row, 5)?;
        let mut error = row.optional_text(8)?;
        let mut held_up_by = None;
        if let Some(handler) = error.as_deref().and_then(holder) {
            // The text stays in the table after the wait has ended.
            if state == State::Behind {
                held_up_by = Some(handler.to_owned());
            }
            error = None;
        }
        Ok(Self {
            position: row.number(0)?,
            queue: row.text(1)?,
            handler: Some(row.text(2)?).filter(|name| !name.is_empty()),
            id: row.text(3)?,
            topic: row.text(4)?,
            state,
            attempt: row.count(6)?,
            due: row.optional_number(7)?.map(time_of),
            error,
            held_up_by,
        })
    }
}

/// The rows that share a queue, a handler and a state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// As in [`Entry`].
    pub queue: String,
    /// As in [`Entry`].
    pub handler: Option<String>,
    /// What they wait for.
    pub state: State,
    /// How many there are.
    pub messages: u64,
    /// For how long the oldest has waited. A delay that its sender has asked for does not count.
    pub oldest: Duration,
    /// For how long one of them has been due.
    pub overdue: Duration,
}

impl Group {
    pub(super) fn select(sql: &Syntax, filter: &Filter) -> String {
        let now = sql.now;
        format!(
            "SELECT queue, handler, present, count(*), {now} - min(waits_from), {now} - min(due_at) \
             FROM (SELECT queue, handler, waits_from, due_at, {} AS present FROM idem_inbox WHERE {}) AS i \
             GROUP BY queue, handler, present ORDER BY queue, handler, present",
            State::expression(sql),
            filter.condition(sql)
        )
    }

    pub(super) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            queue: row.text(0)?,
            handler: Some(row.text(1)?).filter(|name| !name.is_empty()),
            state: State::read(row, 2)?,
            messages: row.number(3)?.unsigned_abs(),
            oldest: span(row.number(4)?),
            overdue: span(row.number(5)?),
        })
    }
}

/// Selects rows of all inboxes, and reads them.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    state: Option<State>,
}

impl Filter {
    /// All rows.
    pub fn all() -> Self {
        Self::default()
    }

    /// Only the rows of this inbox or consumer.
    pub fn queue(self, name: impl Into<String>) -> Self {
        self.with("queue", name.into())
    }

    /// Only the copies that wait for the handler with this `consumer`.
    pub fn handler(self, consumer: impl Into<String>) -> Self {
        self.with("handler", consumer.into())
    }

    /// Only the rows of the message with this id.
    pub fn id(self, id: impl Into<String>) -> Self {
        self.with("message_id", id.into())
    }

    /// Only the rows at these positions.
    pub fn positions(mut self, positions: impl IntoIterator<Item = i64>) -> Self {
        self.conditions.and(one_of("id", positions));
        self
    }

    /// Only the rows in this state.
    pub fn state(mut self, state: State) -> Self {
        self.state = Some(state);
        self
    }

    /// The first `limit` of these rows, the oldest first. There are none without the table.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn list<DB: Backend>(&self, pool: &Pool<DB>, limit: usize) -> Result<Vec<Entry>, Error> {
        select(pool, Entry::select(DB::SYNTAX, self, limit), Entry::read).await
    }

    /// Counts these rows, for which it reads them all. There are none without the table.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn groups<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Vec<Group>, Error> {
        select(pool, Group::select(DB::SYNTAX, self), Group::read).await
    }

    fn with(mut self, column: &'static str, text: String) -> Self {
        self.conditions.and_text(column, text);
        self
    }

    fn condition(&self, sql: &Syntax) -> String {
        let of_state = |state: State| format!("{} = '{}'", State::expression(sql), state.name());
        self.conditions
            .with(sql, self.state.map_or("1 = 1".to_owned(), of_state))
    }
}

async fn select<DB: Backend, T>(
    pool: &Pool<DB>,
    query: String,
    row: fn(&dyn Row) -> sqlx::Result<T>,
) -> Result<Vec<T>, Error> {
    if run(pool, &[INBOX_TABLE.find(DB::SYNTAX)]).await?.rows.is_empty() {
        return Ok(Vec::new());
    }
    read(&run(pool, &[query]).await?.rows, row)
}
