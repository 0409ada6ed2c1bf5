use std::fmt;

use sqlx::Pool;

use crate::database::dialect::Backend;
use crate::database::events::{CONTENT, through_gate};
use crate::database::portable::one_of;
use crate::database::portable::run::Row;
use crate::database::which::Kind;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::bell;
use crate::format;
use crate::outbox::entry::{Entry, State};
use crate::outbox::filter::Filter;
use crate::outbox::notify;
use crate::outbox::status::Status;
use crate::protocol::aside;

/// How many events one statement changes. From a thousand on, MariaDB joins the list with a scan of the table, and waits
/// for the rows of open transactions: <https://mariadb.com/kb/en/conversion-of-big-in-predicates-into-subqueries/>
pub(super) const PAGE: usize = 500;

/// The events that wait for their broker, and what an operator does with them.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// use idem::outbox::{Filter, State};
///
/// let outbox = idem::Outbox::new(pool);
/// outbox.migrate().await?;
/// outbox.retry(&Filter::all().state(State::Dead).topic("orders")).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Every operation fails with a transient [`Error::Database`] if the database does, or before
/// [`migrate`](Self::migrate) has run. Changes are made in steps, so some may have been made by then. They fail with
/// [`Error::Unfit`] if the tables have a newer [format](crate::sql::FORMAT).
pub struct Outbox<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type lists the errors that all methods share"
)]
impl<DB: Backend> Outbox<DB> {
    /// The outbox in this pool's database.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// How far the relays are behind.
    pub async fn status(&self) -> Result<Status, Error> {
        let status = self.select(&Status::select(DB::KIND), Status::read).await?.pop();
        status.ok_or_else(|| Error::at_outbox(sqlx::Error::RowNotFound))
    }

    /// How many events the filter selects.
    pub async fn count(&self, filter: &Filter) -> Result<u64, Error> {
        let counts = self.numbers("count(*)", filter, "").await?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }

    /// At most `limit` events with their payloads, by position. [`Filter::after`] selects the next page.
    pub async fn list(&self, filter: &Filter, limit: u32) -> Result<Vec<Entry>, Error> {
        let columns = match filter.state {
            Some(State::Sent) => Entry::columns_of_sent(),
            _ => Entry::columns(),
        };
        let clauses = filter.clauses(DB::KIND);
        let select = format!("SELECT {columns} {clauses} ORDER BY o.position LIMIT {limit}");
        self.select(&select, Entry::read).await
    }

    /// Has refused events and dead letters tried again at once, with all their attempts, and returns how many. Their
    /// age counts from now, and so does that of the events that wait behind them, unless the relay is
    /// restarted before it has read those.
    pub async fn retry(&self, filter: &Filter) -> Result<u64, Error> {
        if filter.state == Some(State::Sent) {
            return Ok(0);
        }
        let failed = filter.clone().and("b.error IS NOT NULL".to_owned());
        let now = DB::KIND.now();
        self.change(&failed, |page| {
            format!("UPDATE idem_outbox_blocks SET due_at = {now}, retried_at = {now}, attempts = 0 WHERE {page}")
        })
        .await
    }

    /// Deletes events, so that they are never sent and their keys go on, and returns how many. An event that a relay
    /// has already read may still be sent, unless it is a dead letter. With [`State::Sent`], deletes the copies.
    #[doc(alias = "drop")]
    pub async fn discard(&self, filter: &Filter) -> Result<u64, Error> {
        let sql = DB::KIND;
        if filter.state == Some(State::Sent) {
            return self.change(filter, |page| delete(sql, "idem_outbox_sent", page)).await;
        }
        // Only the relay that owns the key removes a block, since it has to go back for the events behind it.
        let statements = |page: &str| {
            let (delete, now) = (delete(sql, "outbox", page), sql.now());
            format!("{delete}; UPDATE idem_outbox_blocks SET due_at = {now} WHERE {page}")
        };
        // Those events go first, or the relay would start to send them.
        let behind = self
            .change(&filter.clone().and("b.holds IS NULL".to_owned()), statements)
            .await?;
        Ok(behind + self.change(filter, statements).await?)
    }

    /// Puts [sent](State::Sent) events into the outbox again, under their ids and in the order in which they were sent,
    /// and returns how many. They follow the newer events of their keys. A receiver that still has an event's claim
    /// drops it; **one that has pruned the claim applies it again**.
    pub async fn resend(&self, filter: &Filter) -> Result<u64, Error> {
        let key_hash = match DB::KIND {
            Kind::MySql => through_gate("", "o.key_hash"),
            Kind::Postgres | Kind::Sqlite => "o.key_hash".to_owned(),
        };
        self.change(&filter.clone().state(State::Sent), |page| {
            format!(
                "INSERT INTO outbox ({CONTENT}) SELECT {key_hash}, id, aggregatetype, aggregateid, type, payload, headers, {} \
                 FROM idem_outbox_sent o WHERE {page} ORDER BY position",
                DB::KIND.now()
            )
        })
        .await
    }

    /// On PostgreSQL, wakes the relays of other processes whenever a delivery of this one has published something,
    /// until the pool is closed. Spawn it in a process that has no [`Relay`](crate::outbox::Relay), which does the same.
    /// Without it, and on other databases, they find those events when they next poll.
    pub async fn announce(&self) {
        self.pool
            .close_event()
            .do_until(notify::announce(&self.pool))
            .await
            .ok();
    }

    /// Runs statements for one page of events after the other, given the condition on their `position`. Events that
    /// arrive meanwhile are left alone.
    async fn change(&self, filter: &Filter, statements: impl Fn(&str) -> String) -> Result<u64, Error> {
        format::check(&self.pool, Step::Outbox).await?;
        let last = self.numbers("max(o.position)", filter, "").await?.pop();
        let filter = filter.clone().and(format!("o.position <= {}", last.unwrap_or(0)));
        let (mut after, mut changed) = (0, 0);
        loop {
            let (rest, order) = (filter.clone().after(after), format!("ORDER BY o.position LIMIT {PAGE}"));
            let page = self.numbers("o.position", &rest, &order).await?;
            let Some(&last) = page.last() else {
                return Ok(changed);
            };
            (after, changed) = (last, changed + page.len() as u64);
            aside::run_on_or(&self.pool, &statements(&one_of("position", page)), Error::at_outbox).await?;
            bell::wake();
        }
    }

    async fn numbers(&self, column: &str, filter: &Filter, rest: &str) -> Result<Vec<i64>, Error> {
        let select = format!("SELECT {column} {} {rest}", filter.clauses(DB::KIND));
        self.select(&select, |row| row.number(0)).await
    }

    pub(super) async fn select<T>(&self, select: &str, read: fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
        let answer = aside::run_on_or(&self.pool, select, Error::at_outbox).await?;
        let rows = answer.rows.iter().map(|row| read(&**row));
        rows.collect::<sqlx::Result<_>>().map_err(Error::at_outbox)
    }
}

/// Deletes by position. MySQL would rather scan a small table, and wait for the rows of open transactions.
pub(super) fn delete(sql: Kind, table: &str, condition: &str) -> String {
    match sql {
        Kind::MySql => format!("DELETE o FROM {table} o FORCE INDEX (PRIMARY) WHERE {condition}"),
        Kind::Postgres | Kind::Sqlite => format!("DELETE FROM {table} WHERE {condition}"),
    }
}

impl<DB: Backend> Clone for Outbox<DB> {
    fn clone(&self) -> Self {
        Self::new(&self.pool)
    }
}

impl<DB: Backend> fmt::Debug for Outbox<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outbox").finish_non_exhaustive()
    }
}
