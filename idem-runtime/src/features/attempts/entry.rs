//! The counted attempts of a message, as operators see them.

use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::tables::optional::ERRORS_TABLE;
use crate::error::Error;
use crate::features::attempts::last_error::OF_COUNT;
use crate::features::dead_letters::entry;
use crate::features::dead_letters::queries::{consumers_in, read_all, select};
use crate::features::dead_letters::table::DeadLetters;
use crate::message::tombstone::time_of;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// How often a message has failed in one consumer. Giving the message up moves the count into its letter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempts {
    /// The consumer.
    pub consumer: String,
    /// The message's version, if it has one.
    pub version: Option<i64>,
    /// How many failures were counted.
    pub failures: u32,
    /// How many deliveries in a row ran alone and never ended.
    pub crashes: u32,
    /// When the first of them was, by the database's clock.
    pub first_at: SystemTime,
    /// When the count last changed.
    pub last_at: SystemTime,
    /// The last failure, if the [table for it](crate::sql::ERRORS_TABLE) exists and the message has no claim.
    pub retry: Option<Retry>,
}

/// Why a message is being retried, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retry {
    /// The last error, with that error's sources. After 8 KiB it ends in `…`.
    pub error: String,
    /// When that was, by the database's clock.
    pub failed_at: SystemTime,
    /// When the next attempt is due. The broker may deliver the message later than that, and after a restart earlier.
    pub due_at: SystemTime,
}

impl<DB: Backend> DeadLetters<DB> {
    /// The attempts that any consumer has counted for the message with this key, in its stored form.
    ///
    /// # Errors
    ///
    /// Those that [`DeadLetters`] lists.
    pub async fn attempts(&self, key: &str) -> Result<Vec<Attempts>, Error> {
        // The table's key starts with the consumer, so list all consumers to let the query use it.
        let consumers = consumers_in(&self.pool, "idem_attempts").await?;
        let of_message = format!(
            "{} AND a.message_id = {}",
            one_of("a.consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name))),
            DB::SYNTAX.literal(key)
        );
        let query = format!(
            "SELECT consumer, version, failures, crashes, first_at, last_at FROM idem_attempts AS a \
             WHERE {of_message} ORDER BY last_at LIMIT 100"
        );
        let read = |row: &dyn Row| {
            Ok(Attempts {
                consumer: row.text(0)?,
                version: row.text(1)?.parse().ok(),
                failures: row.count(2)?,
                crashes: row.count(3)?,
                first_at: time_of(row.number(4)?),
                last_at: time_of(row.number(5)?),
                retry: None,
            })
        };
        let mut all = select(&self.pool, &query, read).await?;
        if all.is_empty() {
            return Ok(all);
        }
        let query = format!(
            "SELECT e.consumer, e.version, e.error, e.failed_at, e.due_at {} AND {of_message}",
            retrying()
        );
        let read = |row: &dyn Row| {
            let retry = Retry {
                error: entry::error(row, 2)?,
                failed_at: time_of(row.number(3)?),
                due_at: time_of(row.number(4)?),
            };
            Ok((row.text(0)?, row.text(1)?.parse().ok(), retry))
        };
        for (consumer, version, retry) in self.errors(&query, read).await? {
            if let Some(own) = all
                .iter_mut()
                .find(|attempts| attempts.consumer == consumer && attempts.version == version)
            {
                own.retry = Some(retry);
            }
        }
        Ok(all)
    }

    /// The keys under which handlers are retrying the message with this [id](crate::failures::ID_HEADER).
    ///
    /// # Errors
    ///
    /// Those that [`DeadLetters`] lists.
    pub async fn retried_keys(&self, id: &str) -> Result<Vec<String>, Error> {
        let id = DB::SYNTAX.literal(id);
        let query = format!(
            "SELECT DISTINCT e.message_id {} AND e.received_id = {id} LIMIT 20",
            retrying()
        );
        self.errors(&query, |row| row.text(0)).await
    }

    async fn errors<T>(&self, query: &str, read: fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, &ERRORS_TABLE, query).await?;
        read_all(&result.unwrap_or_default(), read)
    }
}

/// Builds the FROM and WHERE that select the errors `e` of messages that are still being retried. The filter is needed
/// because an error's row stays after the message's last attempt, until the pruner removes it.
fn retrying() -> String {
    format!(
        "FROM idem_errors AS e JOIN idem_attempts AS a ON {OF_COUNT} WHERE e.failed_at >= a.first_at AND NOT EXISTS (\
           SELECT 1 FROM processed_messages AS c WHERE c.consumer = a.consumer AND c.message_id = a.message_id AND a.version = '-')"
    )
}
