//! The counted attempts of a message, as operators see them.

use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::dead_letters::queries::{consumers_in, select};
use crate::dead_letters::table::DeadLetters;
use crate::error::Error;
use crate::message::tombstone::time_of;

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
}

impl<DB: Backend> DeadLetters<DB> {
    /// The attempts that any consumer has counted for the message with this key, in its stored form.
    ///
    /// # Errors
    ///
    /// Those that [`DeadLetters`] lists.
    pub async fn attempts(&self, key: &str) -> Result<Vec<Attempts>, Error> {
        let consumers = consumers_in(&self.pool, "idem_attempts").await?;
        let query = format!(
            "SELECT consumer, version, failures, crashes, first_at, last_at FROM idem_attempts \
             WHERE {} AND message_id = {} ORDER BY last_at LIMIT 100",
            one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.text(name))),
            DB::SYNTAX.text(key)
        );
        let read = |row: &dyn Row| {
            Ok(Attempts {
                consumer: row.text(0)?,
                version: row.text(1)?.parse().ok(),
                failures: row.count(2)?,
                crashes: row.count(3)?,
                first_at: time_of(row.number(4)?),
                last_at: time_of(row.number(5)?),
            })
        };
        select(&self.pool, &query, read).await
    }
}
