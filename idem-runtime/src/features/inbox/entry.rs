//! The inbox's rows as operators see them.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::backend::syntax::{Conditions, Syntax, one_of};
use crate::backend::tables::INBOX_TABLE;
use crate::error::Error;
use crate::features::inbox::ranges;
use crate::features::inbox::statements::{MOST_IDS, numbers, read, run, run_by_index};
use crate::message::tombstone::time_of;
use crate::protocol::connection::ConnectionGuard;

/// The stored state of a row whose handler failed because a query found no row. Operators see it as [`State::Failed`].
pub(super) const MISSING_ROW: &str = "missing_row";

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
    /// Its handler failed, and has attempts left.
    Failed,
    /// Its handler met an outage.
    Outage,
    /// An earlier version is still to come.
    Early,
    /// Another delivery of the message, or a call to a provider, is under way.
    InFlight,
    /// It was written while the database's clock was ahead, and waits until the clock gets there again.
    Postdated,
    /// Its handler has [asked to wait](crate::error::Marked::snooze).
    Snoozed,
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
        Self::Postdated,
        Self::Snoozed,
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
            Self::Postdated => "postdated",
            Self::Snoozed => "snoozed",
        }
    }

    /// Returns the SQL expression for a row's current state. The column `state` only has the reason for the row's last
    /// wait. A due row counts as ready, unless that reason is an outage: its handler may still be paused.
    fn expression(sql: &Syntax) -> String {
        format!(
            "CASE WHEN {} THEN 'postdated' \
             WHEN due_at IS NULL THEN 'behind' WHEN due_at > {now} THEN \
               CASE WHEN leased_by <> 0 THEN 'taken' WHEN state = '{MISSING_ROW}' THEN 'failed' ELSE state END \
             WHEN state = 'outage' THEN state ELSE 'ready' END",
            Self::is_postdated(sql),
            now = sql.now
        )
    }

    /// The condition for the state [`Postdated`](Self::Postdated). A clock that has gone back by less than a minute is
    /// ignored.
    pub(super) fn is_postdated(sql: &Syntax) -> String {
        format!("waits_from > {} + 60000 AND state <> 'delayed'", sql.now)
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
    /// The key under which a copy's handler has tried the message, once [`find_keys`](Self::find_keys) has found it.
    pub key: Option<String>,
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
    /// For a copy or a delayed message that is [behind](State::Behind) an earlier message of another handler, that handler's `consumer`.
    pub held_up_by: Option<String>,
}

impl Entry {
    /// Reads the message's payload. Returns `None` if the message has left the inbox.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn payload<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Option<Vec<u8>>, Error> {
        let query = format!("SELECT payload FROM idem_inbox WHERE id = {}", self.position);
        let mut payloads = select(pool, query, |row| row.optional_bytes(0)).await?;
        Ok(payloads.pop().map(Option::unwrap_or_default))
    }

    /// Sets the [`key`](Self::key) of each copy whose handler has stored an error for it. The table of errors and the right to read
    /// it are optional, so a failure leaves the keys unknown.
    pub async fn find_keys<DB: Backend>(pool: &Pool<DB>, entries: &mut [Self]) {
        for chunk in entries.chunks_mut(MOST_IDS) {
            let ids = one_of("received_id", chunk.iter().map(|entry| DB::SYNTAX.literal(&entry.id)));
            let query =
                format!("SELECT consumer, received_id, message_id FROM idem_errors WHERE {ids} ORDER BY failed_at");
            let known = select(pool, query, |row| Ok(((row.text(0)?, row.text(1)?), row.text(2)?)));
            let Ok(known) = known.await else { return };
            let known = HashMap::<_, _>::from_iter(known);
            for entry in chunk {
                let copy = entry.handler.clone().map(|handler| (handler, entry.id.clone()));
                entry.key = copy.and_then(|copy| known.get(&copy).cloned());
            }
        }
    }

    pub(crate) fn select(sql: &Syntax, filter: &Filter, limit: usize) -> String {
        format!(
            "SELECT id, queue, handler, message_id, topic, {}, attempt, due_at, error, held_up_by FROM idem_inbox WHERE {} \
             ORDER BY id LIMIT {}",
            State::expression(sql),
            filter.condition(sql),
            limit.min(u32::MAX as usize)
        )
    }

    /// Reads a row of the query that [`select`](Self::select) builds.
    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let state = State::read(row, 5)?;
        Ok(Self {
            position: row.number(0)?,
            queue: row.text(1)?,
            handler: Some(row.text(2)?).filter(|name| !name.is_empty()),
            id: row.text(3)?,
            key: None,
            topic: row.text(4)?,
            state,
            attempt: row.count(6)?,
            due: row.optional_number(7)?.map(time_of),
            error: row.optional_text(8)?,
            // The name stays in the column while the row is due or running.
            held_up_by: row.optional_text(9)?.filter(|_| state == State::Behind),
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
    /// Whether a [limited](Filter::reading_at_most) count has stopped early. There may then be more, and older ones.
    pub may_be_more: bool,
    /// Whether one of them has last waited in the state [`State::Snoozed`], even if it is due or running now.
    pub has_snoozed: bool,
}

impl Group {
    fn select(sql: &Syntax, filter: &Filter) -> String {
        Self::select_from(sql, "idem_inbox", "0", &filter.condition(sql))
    }

    pub(super) fn select_from(sql: &Syntax, table: &str, is_cut: &str, condition: &str) -> String {
        let now = sql.now;
        format!(
            "SELECT queue, handler, present, count(*), {now} - min(waits_from), {now} - min(due_at), max(is_cut), \
               max(CASE WHEN state = 'snoozed' THEN 1 ELSE 0 END) \
             FROM (SELECT queue, handler, state, waits_from, due_at, {is_cut} AS is_cut, {} AS present \
               FROM {table} WHERE {condition}) AS i \
             GROUP BY queue, handler, present ORDER BY queue, handler, present",
            State::expression(sql)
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
            may_be_more: row.number(6)? != 0,
            has_snoozed: row.number(7)? != 0,
        })
    }
}

/// Selects rows of all inboxes, and reads them.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Filter {
    conditions: Conditions,
    state: Option<State>,
    topics: Option<Vec<String>>,
    most_read: Option<u32>,
}

impl Filter {
    /// The number for [`reading_at_most`](Self::reading_at_most) that the console and the command line use.
    pub const OVERVIEW_ROWS: u32 = 10_000;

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

    /// Only the rows in these lanes.
    #[cfg(feature = "effects")]
    pub(crate) fn lanes(mut self, lanes: impl IntoIterator<Item = i64>) -> Self {
        self.conditions.and(super::lists::in_lanes(lanes));
        self
    }

    /// Only the rows after this position, for the next page of a list.
    pub fn after(mut self, position: i64) -> Self {
        self.conditions.and(format!("id > {position}"));
        self
    }

    /// Only the messages that are for all their handlers, and no copies.
    pub fn without_handler(self) -> Self {
        self.handler("")
    }

    /// Only the rows in this state.
    pub fn state(mut self, state: State) -> Self {
        self.state = Some(state);
        self
    }

    /// Limits the cost of [`list`](Self::list) and [`groups`](Self::groups), however large the table is. For each queue
    /// and handler, they then read up to this many rows of each of three kinds: those that are due, those that will be due
    /// next, and those that wait behind an earlier one. They do not find the others.
    pub fn reading_at_most(mut self, rows: u32) -> Self {
        self.most_read = Some(rows);
        self
    }

    /// The first `limit` of these rows, the oldest first. There are none without the table.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn list<DB: Backend>(&self, pool: &Pool<DB>, limit: usize) -> Result<Vec<Entry>, Error> {
        let sql = DB::SYNTAX;
        if !has_table(pool).await? {
            return Ok(Vec::new());
        }

        // Without a bound on the rows that may be read, one query will do.
        let Some(most_read) = self.most_read else {
            return select(pool, Entry::select(sql, self, limit), Entry::read).await;
        };

        // Otherwise read only the first rows of each queue and handler. Collect their ids, keep the lowest, and then
        // fetch those rows.
        let mut positions = Vec::new();
        for table in self.first_rows(pool, most_read).await? {
            let query = format!("SELECT id FROM {table} WHERE {}", self.unindexed(sql));
            positions.extend(numbers(&run_by_index(pool, &[query]).await?.rows)?);
        }
        positions.sort_unstable();
        positions.truncate(limit);
        let mut entries = Vec::new();
        for chunk in positions.chunks(MOST_IDS) {
            let mut filter = Self::all().positions(chunk.iter().copied());
            filter.state = self.state;
            entries.extend(select(pool, Entry::select(sql, &filter, limit), Entry::read).await?);
        }
        Ok(entries)
    }

    /// Counts these rows, for which it reads them all, unless you [limit](Self::reading_at_most) that. There are none
    /// without the table.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn groups<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Vec<Group>, Error> {
        let sql = DB::SYNTAX;
        if !has_table(pool).await? {
            return Ok(Vec::new());
        }
        let Some(most_read) = self.most_read else {
            return select(pool, Group::select(sql, self), Group::read).await;
        };
        let mut groups = Vec::new();
        for table in self.first_rows(pool, most_read).await? {
            let query = Group::select_from(sql, &table, "is_cut", &self.unindexed(sql));
            groups.extend(read(&run_by_index(pool, &[query]).await?.rows, Group::read)?);
        }
        Ok(groups)
    }

    /// Narrows the filter to the topics that are wanted, among the first [`OVERVIEW_ROWS`](Self::OVERVIEW_ROWS).
    pub(crate) async fn of_topics<DB: Backend>(
        mut self,
        pool: &Pool<DB>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Self, Error> {
        let mut topics = Vec::new();
        for table in self.first_rows(pool, Self::OVERVIEW_ROWS).await? {
            let query = format!("SELECT DISTINCT topic FROM {table}");
            topics.extend(read(&run_by_index(pool, &[query]).await?.rows, |row| row.text(0))?);
        }
        topics.retain(|topic| is_wanted(topic));
        self.topics = Some(topics);
        Ok(self.reading_at_most(Self::OVERVIEW_ROWS))
    }

    /// Returns one subquery for each queue and handler, with the first rows that meet the conditions which an index serves.
    async fn first_rows<DB: Backend>(&self, pool: &Pool<DB>, limit: u32) -> Result<Vec<String>, Error> {
        let sql = DB::SYNTAX;
        let mut guard = ConnectionGuard::acquire(pool).await?;
        let handlers = guard.run(ranges::handlers::<DB>).await.map_err(Error::at_inbox)?;
        let table = |rows| ranges::first_rows::<DB>(&self.conditions.with(sql, rows), limit);
        Ok(handlers.into_iter().map(table).collect())
    }

    fn with(mut self, column: &'static str, text: String) -> Self {
        self.conditions.and_text(column, text);
        self
    }

    fn condition(&self, sql: &Syntax) -> String {
        self.conditions.with(sql, self.unindexed(sql))
    }

    /// The condition on the state and the topic. A limited read applies it last, or it might read the whole table.
    fn unindexed(&self, sql: &Syntax) -> String {
        let has_state = match self.state {
            Some(state) => format!("{} = '{}'", State::expression(sql), state.name()),
            None => "1 = 1".to_owned(),
        };
        let Some(topics) = &self.topics else {
            return has_state;
        };
        let has_topic = one_of("topic", topics.iter().map(|topic| sql.literal(topic)));
        format!("{has_state} AND {has_topic}")
    }
}

async fn has_table<DB: Backend>(pool: &Pool<DB>) -> Result<bool, Error> {
    Ok(!run(pool, &[INBOX_TABLE.find(DB::SYNTAX)]).await?.rows.is_empty())
}

async fn select<DB: Backend, T>(
    pool: &Pool<DB>,
    query: String,
    row: fn(&dyn Row) -> sqlx::Result<T>,
) -> Result<Vec<T>, Error> {
    read(&run(pool, &[query]).await?.rows, row)
}
