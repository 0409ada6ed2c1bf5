//! Writes into one queue of the inbox.

use std::time::SystemTime;

use event_listener::EventListener;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::milliseconds;
use crate::error::Error;
use crate::event::draft::{Event, label};
use crate::inbox::row::NewRow;
use crate::inbox::statements::{firsts, numbers, read, run};
use crate::message::tombstone::time_of;
use crate::protocol::autonomous::{self, Transaction};

static WAKEUP: event_listener::Event = event_listener::Event::new();

/// Completes when this process next writes into an inbox, which may be shortly before the commit.
#[must_use]
pub fn listen() -> EventListener {
    WAKEUP.listen()
}

pub(crate) fn wake() {
    WAKEUP.notify(usize::MAX);
}

/// The sending side of an inbox. `idem-consume`'s `Inbox` adds the consumer, webhooks and the relay's publisher.
#[derive(Debug)]
pub struct Queue<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    name: String,
}

impl<DB: Backend> Clone for Queue<DB> {
    fn clone(&self) -> Self {
        Self::new(&self.pool, &self.name)
    }
}

impl<DB: Backend> Queue<DB> {
    /// The inbox with this name, of 1 to 255 bytes. All inboxes of a database share the table `idem_inbox`.
    #[must_use]
    pub fn new(pool: &Pool<DB>, name: impl Into<String>) -> Self {
        Self {
            pool: pool.clone(),
            name: name.into(),
        }
    }

    /// The inbox's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Adds a message in your open transaction, which may be a handler's. It is delivered after the commit.
    ///
    /// Handlers get `id` as the message's id, so a second message with the same id is a duplicate. It takes the place of
    /// the event's own id. With [`not_before`](Event::not_before), the message is delayed, and leaves its key's order.
    ///
    /// Messages of one key are delivered in the order of these calls. So if transactions race, first lock the row that
    /// the key stands for.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidEvent`] before anything is written, [`Error::OuterTransaction`] if no transaction is open, and
    /// [`Error::Database`].
    pub async fn send(&self, transaction: &mut DB::Connection, id: &str, event: Event) -> Result<(), Error> {
        let insert = self.insert(&[NewRow::message(&self.name, id, event)?])?;
        let written = Box::pin(DB::write_if_open(transaction, insert)).await;
        wake();
        let is_written = written.map_err(Error::at_inbox)?;
        is_written.then_some(()).ok_or_else(Error::outer_transaction)
    }

    /// Removes the delayed message with this id, in your transaction. Returns `true` if that was in time: no handler has
    /// got the message, and none will once you commit. `false` also stands for an id that was never sent.
    ///
    /// While your transaction is open, the inbox waits for it if the message becomes due.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn cancel(&self, transaction: &mut DB::Connection, id: &str) -> Result<bool, Error> {
        let sql = DB::SYNTAX;
        // The expression keeps the planner from reading the whole queue by its other index.
        let rows = format!(
            "message_id = {} AND coalesce(queue, '') = {}",
            sql.text(id),
            sql.text(&self.name)
        );
        let cancelled = async {
            let delete = format!("DELETE FROM idem_inbox WHERE {rows} AND state = 'delayed' AND is_fresh = 1");
            let is_removed = DB::query(transaction, delete).await?.changed > 0;
            let others = DB::query(transaction, format!("SELECT id FROM idem_inbox WHERE {rows} LIMIT 1")).await?;
            Ok(is_removed && others.rows.is_empty())
        };
        cancelled.await.map_err(Error::at_inbox)
    }

    fn insert(&self, rows: &[NewRow]) -> Result<String, Error> {
        let queue = label("inbox", self.name.clone())?;
        let values: Vec<String> = rows.iter().map(|row| row.values(DB::SYNTAX, &queue)).collect();
        Ok(format!(
            "INSERT INTO idem_inbox ({}) VALUES {}",
            NewRow::COLUMNS,
            values.join(", ")
        ))
    }

    /// The condition for this handler's copies, or for the messages if the name is empty.
    pub(super) fn rows_of(&self, handler: &str) -> String {
        let [queue, handler] = [&self.name, handler].map(|text| DB::SYNTAX.text(text));
        format!("queue = {queue} AND handler = {handler}")
    }
}

/// What `idem-consume` and the command line need.
#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Inserts and commits the rows, in this order.
    pub async fn put(&self, rows: &[NewRow]) -> Result<(), Error> {
        autonomous::run_on_or(&self.pool, &self.insert(rows)?, Error::at_inbox).await?;
        wake();
        Ok(())
    }

    /// Those of the lanes that have rows.
    pub async fn occupied(&self, lanes: &[i64]) -> Result<Vec<i64>, Error> {
        numbers(&run(&self.pool, &[firsts(lanes, "h.lane").join("; ")]).await?.rows)
    }

    /// How many copies wait for each handler.
    pub async fn copies(&self) -> Result<Vec<(String, u64)>, Error> {
        let select = format!(
            "SELECT handler, count(*) FROM idem_inbox WHERE queue = {} AND handler > '' GROUP BY handler",
            DB::SYNTAX.text(&self.name)
        );
        let rows = run(&self.pool, &[select]).await?.rows;
        read(&rows, |row| Ok((row.text(0)?, row.number(1)?.unsigned_abs())))
    }

    /// The database's time, and that of this schedule's last tick. A new schedule starts now.
    pub async fn last_tick(&self, schedule: &str) -> Result<[SystemTime; 2], Error> {
        let sql = DB::SYNTAX;
        let name = self.schedule(schedule);
        let create = format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({name}, 0, {}, 0) {} token = idem_leases.token",
            sql.now,
            (sql.or_update)("name")
        );
        let select = format!("SELECT {}, token FROM idem_leases WHERE name = {name}", sql.now);
        let rows = run(&self.pool, &[create, select]).await?.rows;
        let times = read(&rows, |row| Ok([row.number(0)?, row.number(1)?].map(time_of)))?.pop();
        times.ok_or_else(|| Error::at_inbox(sqlx::Error::RowNotFound))
    }

    /// Adds the message of a tick, unless that tick or a later one has had its message.
    pub async fn tick(&self, schedule: &str, tick: SystemTime, message: NewRow) -> Result<(), Error> {
        let insert = self.insert(&[message])?;
        let tick = milliseconds(tick);
        let name = self.schedule(schedule);
        let advance = format!("UPDATE idem_leases SET token = {tick} WHERE name = {name} AND token < {tick}");
        let mut tx = Transaction::begin(&self.pool).await?;
        let ticked = async {
            if DB::query(tx.connection(), advance).await?.changed > 0 {
                DB::query(tx.connection(), insert).await?;
            }
            Ok(())
        };
        let ticked = ticked.await;
        tx.end(ticked, Error::at_inbox).await.inspect(|()| wake())
    }

    fn schedule(&self, schedule: &str) -> String {
        DB::SYNTAX.text(&format!("schedule {} {schedule}", self.name))
    }
}
