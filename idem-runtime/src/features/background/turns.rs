//! Lets the processes that share a queue subscribe to it one at a time, where the broker does not see to that.

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::background::lease::Lease;
use crate::protocol::autonomous;
use crate::util::sqlx_internals::sleep;

/// How long a process that dies while it subscribes holds up the others.
const LEASE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// How the processes read a queue. It is stored as its number, and only ever increases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reading {
    /// One process reads, until a message shows whether there are keys. RabbitMQ could not restore the order of messages that it
    /// had already dealt out to several.
    Undecided = 1,
    /// All of them read, since no message has had a key.
    Together = 2,
    /// One of them reads at a time.
    InTurns = 3,
}

/// What the database says about a queue.
#[derive(Debug, Clone, Copy)]
pub struct QueueRecord {
    /// How it is read.
    pub reading: Reading,
    /// How long ago a process last recorded that it is the reader.
    pub silence: Duration,
}

/// The lease for subscribing to one queue, and the record of how it is read. Both are rows of `idem_leases`.
#[derive(Debug)]
pub struct Turns<DB: Backend> {
    pool: Pool<DB>,
    lease: String,
    record: String,
}

#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Turns<DB> {
    /// Whether a reader can renew its turn while its handlers run. On SQLite, they hold the only writer.
    #[must_use]
    pub fn are_possible() -> bool {
        !DB::SYNTAX.is_embedded
    }

    /// The rows for the queue with this name.
    #[must_use]
    pub fn new(pool: &Pool<DB>, queue: &str) -> Self {
        Self {
            pool: pool.clone(),
            lease: format!("turns {queue}"),
            record: format!("reads {queue}"),
        }
    }

    /// Returns `None` if no process has recorded anything.
    pub async fn read(&self) -> Result<Option<QueueRecord>, Error> {
        let sql = DB::SYNTAX;
        let name = sql.literal(&self.record);
        let select = format!(
            "SELECT token, {} - ends_at FROM idem_leases WHERE name = {name}",
            sql.now
        );
        let mut found = autonomous::run_on_or(&self.pool, &select, Error::at_letters).await?;
        let Some(row) = found.rows.pop() else {
            return Ok(None);
        };
        let reading = match row.number(0).map_err(Error::at_letters)? {
            1 => Reading::Undecided,
            2 => Reading::Together,
            _ => Reading::InTurns,
        };
        let millis = row.number(1).map_err(Error::at_letters)?;
        let silence = Duration::from_millis(millis.try_into().unwrap_or(0));
        Ok(Some(QueueRecord { reading, silence }))
    }

    /// Records that this process has been reading until now, and in this way, unless a later stage is recorded already.
    pub async fn record(&self, reading: Reading) -> Result<(), Error> {
        let sql = DB::SYNTAX;
        let number = reading as i64;
        let now = sql.now;
        let upsert = format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({}, 0, {number}, {now}) {} ends_at = {now}, \
             token = CASE WHEN idem_leases.token < {number} THEN {number} ELSE idem_leases.token END",
            sql.literal(&self.record),
            (sql.or_update)("name"),
        );
        autonomous::run_on_or(&self.pool, &upsert, Error::at_letters).await?;
        Ok(())
    }

    /// Waits for the lease, and holds it while `subscribe` runs. Drops the result if another process has taken the lease meanwhile.
    pub async fn take<T>(&self, subscribe: impl Future<Output = T>) -> Result<Option<T>, Error> {
        let lease = loop {
            match Lease::take(&self.pool, &self.lease, LEASE, Error::at_letters).await? {
                Some(lease) => break lease,
                None => sleep(PAUSE).await,
            }
        };
        let subscribed = subscribe.await;
        let was_held = lease.end_in(Duration::ZERO).await?;
        Ok(was_held.then_some(subscribed))
    }
}
