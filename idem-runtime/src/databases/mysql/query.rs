//! Sends several plain-text statements in one packet, and checks that the result is theirs by a *nonce*, a unique
//! number that one of them selects. That is needed because sqlx 0.9 returns results for the wrong statements after one
//! was cancelled while it was being prepared. Plain text also avoids that preparation, during which a cluster may drop
//! an error.

use futures_util::StreamExt as _;
use sqlx::mysql::{MySqlDatabaseError, MySqlQueryResult, MySqlRow};
use sqlx::{AssertSqlSafe, Either, Executor as _, MySqlConnection, Row as _};

/// The error number with which SET TRANSACTION refuses an open transaction.
pub(crate) const TRANSACTION_IN_PROGRESS: u16 = 1568;

/// The error number with which the write guard refuses a statement.
#[cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "only senders look for it"))]
pub(crate) const READ_ONLY_TRANSACTION: u16 = 1792;

/// The result of a packet of statements.
#[derive(Default)]
pub(crate) struct QueryResult {
    pub(crate) rows: Vec<MySqlRow>,
    /// The result of each statement that completed.
    pub(crate) done: Vec<MySqlQueryResult>,
    /// Why the next statement failed.
    pub(crate) error: Option<sqlx::Error>,
}

impl QueryResult {
    pub(crate) fn has_failed_with(&self, number: u16) -> bool {
        self.error.as_ref().is_some_and(|error| has_number(error, number))
    }

    /// Returns the first row, and checks that it starts with `nonce`, the unique number that the first statement
    /// selects. Otherwise the result is left over from another query, and this fails.
    pub(crate) fn first(&self, nonce: u64) -> sqlx::Result<&MySqlRow> {
        self.rows
            .first()
            .filter(|row| row.try_get::<u64, _>(0).ok() == Some(nonce))
            .ok_or_else(desynced)
    }

    /// Fails unless this many statements completed and the first row starts with `nonce`, the unique number that
    /// identifies this query.
    pub(crate) fn whole(self, nonce: u64, statements: usize) -> sqlx::Result<Self> {
        if let Some(error) = self.error {
            return Err(error);
        }
        self.first(nonce)?;
        if self.done.len() != statements {
            return Err(desynced());
        }
        Ok(self)
    }
}

/// Runs the statements of a text, up to the first that fails.
pub(crate) async fn query(conn: &mut MySqlConnection, text: String) -> QueryResult {
    let mut result = QueryResult::default();
    let mut stream = conn.fetch_many(sqlx::raw_sql(AssertSqlSafe(text)));
    while let Some(next) = stream.next().await {
        match next {
            Ok(Either::Left(done)) => result.done.push(done),
            Ok(Either::Right(row)) => result.rows.push(row),
            Err(error) => {
                result.error = Some(error);
                break;
            }
        }
    }
    result
}

/// Whether the server has failed a statement with this error number.
pub(crate) fn has_number(error: &sqlx::Error, number: u16) -> bool {
    let error = error.as_database_error().and_then(|error| error.try_downcast_ref());
    error.is_some_and(|error: &MySqlDatabaseError| error.number() == number)
}

pub(crate) fn next_nonce() -> u64 {
    crate::backend::transactions::next_nonce().unsigned_abs()
}

/// The error for a result that belongs to another statement than the one that was sent.
pub(crate) fn desynced() -> sqlx::Error {
    sqlx::Error::Protocol(
        "the connection returned the answer to another statement: either an earlier one was cancelled, and the connection is no longer usable; or the table \
         `processed_messages` has an AUTO_INCREMENT column, which it must not"
            .to_owned(),
    )
}

/// Formats bytes as an SQL constant that does not depend on the session's mode or character set.
pub(crate) fn constant(bytes: &[u8]) -> String {
    format!("x'{}'", hex::encode(bytes))
}
