//! Writes in a caller's transaction, if the server proves that one is open. sqlx does not notice when a database ends a
//! transaction, and the statement would then be committed by itself.
//!
//! The proof needs no anchor, and leaves the caller's savepoints alone. It cannot tell whether another transaction has
//! begun since the caller's ended.

use crate::database::which::{Which, of_its_database};

/// Runs the statement. Returns `false`, and has written nothing, if the transaction has ended or is aborted.
#[cfg_attr(
    not(any(feature = "postgres", feature = "mysql", feature = "sqlite")),
    allow(unused_variables, clippy::unused_async, reason = "there is no database")
)]
pub(crate) async fn write(conn: Which<'_>, statement: String) -> sqlx::Result<bool> {
    of_its_database!(conn => write(statement))
}

#[cfg(feature = "postgres")]
mod postgres {
    use crate::database::number::next_number;
    use crate::database::postgres::answer::ask;
    use crate::fault::{self, Fault};

    /// Fails outside a transaction, and in one that is aborted.
    const PROOF: &str = "SAVEPOINT idem_open; RELEASE SAVEPOINT idem_open";

    pub(super) async fn write(conn: &mut sqlx::PgConnection, statement: String) -> sqlx::Result<bool> {
        let number = next_number();
        let answer = ask(conn, format!("SELECT {number}::pg_catalog.int8; {PROOF}; {statement}")).await;
        match answer.whole(number) {
            Err(error) if matches!(fault::of(&error), Fault::NoTransaction | Fault::Aborted) => Ok(false),
            answer => answer.map(|_| true),
        }
    }
}

#[cfg(feature = "mysql")]
mod mysql {
    use sqlx::mysql::MySqlDatabaseError;
    use sqlx::{AssertSqlSafe, MySql, Row as _};

    use crate::database::dialect::Dialect as _;
    use crate::database::mysql::answer::{ask, next_number};

    /// MySQL has no `@@in_transaction`, but refuses SET TRANSACTION while one is open. Otherwise the ROLLBACK takes the
    /// setting back. A savepoint would prove nothing with `autocommit` off.
    const PROOF: &str = "/*M!100000 DO 0 *//*!50720 SET TRANSACTION READ ONLY */; \
        /*M!100000 DO 0 *//*!50720 ROLLBACK AND NO CHAIN NO RELEASE */";

    const TRANSACTION_IN_PROGRESS: u16 = 1568;
    const READ_ONLY_TRANSACTION: u16 = 1792;

    pub(super) async fn write(conn: &mut sqlx::MySqlConnection, statement: String) -> sqlx::Result<bool> {
        let number = next_number();
        let question = format!(
            "SELECT CAST({number} AS UNSIGNED), CAST(/*M!100000 @@in_transaction + */ 0 AS UNSIGNED), \
             CAST(@@autocommit AS UNSIGNED); {PROOF}"
        );
        let mut answer = ask(conn, question).await;
        let is_refused = answer
            .error
            .take_if(|error| is(error, TRANSACTION_IN_PROGRESS))
            .is_some();
        let answer = answer.whole(number, if is_refused { 1 } else { 3 })?;
        let row = answer.first(number)?;
        if !is_refused && row.try_get::<u64, _>(1)? == 0 {
            return Ok(false);
        }
        let is_manual = row.try_get::<u64, _>(2)? == 0;
        // A command of its own, since Galera reports only between commands that it has taken the transaction away.
        match MySql::run(conn, AssertSqlSafe(statement)).await {
            // The fence of `idem::begin` makes a transaction read-only that has begun in place of its own.
            Err(error) if is_manual && is(&error, READ_ONLY_TRANSACTION) => Ok(false),
            written => written.map(|()| true),
        }
    }

    fn is(error: &sqlx::Error, number: u16) -> bool {
        let error = error.as_database_error().and_then(|error| error.try_downcast_ref());
        error.is_some_and(|error: &MySqlDatabaseError| error.number() == number)
    }
}

#[cfg(feature = "sqlite")]
mod sqlite {
    use sqlx::{AssertSqlSafe, Sqlite};

    use crate::database::dialect::Dialect as _;

    pub(super) async fn write(conn: &mut sqlx::SqliteConnection, statement: String) -> sqlx::Result<bool> {
        if !Sqlite::is_alive(conn).await {
            return Ok(false);
        }
        Sqlite::run(conn, AssertSqlSafe(statement)).await.map(|()| true)
    }
}
