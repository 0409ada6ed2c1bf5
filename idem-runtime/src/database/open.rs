//! Writes in a caller's transaction, if the server proves that one is open. sqlx does not notice when a database ends a
//! transaction, and the statement would then be committed by itself.
//!
//! The proof needs no anchor, and leaves the caller's savepoints alone. It cannot tell whether another transaction has
//! begun since the caller's ended.

use crate::database::which::{Which, of_its_database};

/// Runs the statement. Returns `false`, and has written nothing, if the transaction has ended or is aborted.
pub(crate) async fn write(conn: Which<'_>, statement: String) -> sqlx::Result<bool> {
    of_its_database!(conn => write(statement))
}

/// Fails outside a transaction: PostgreSQL refuses to set the savepoint, and MySQL forgets it at once.
#[cfg(any(feature = "postgres", feature = "mysql"))]
const PROOF: &str = "SAVEPOINT idem_open; RELEASE SAVEPOINT idem_open";

#[cfg(feature = "postgres")]
mod postgres {
    use super::PROOF;
    use crate::database::number::next_number;
    use crate::database::postgres::answer::ask;
    use crate::fault::{self, Fault};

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

    use super::PROOF;
    use crate::database::dialect::Dialect as _;
    use crate::database::mysql::answer::{ask, next_number};
    use crate::fault::{self, Fault};

    /// With `autocommit` off, the savepoint stays even if no transaction has begun. MariaDB then says whether one has.
    /// MySQL does not, but the fence of [`begin`](crate::begin()) makes every later transaction read-only.
    pub(super) async fn write(conn: &mut sqlx::MySqlConnection, statement: String) -> sqlx::Result<bool> {
        let number = next_number();
        let question = format!(
            "SELECT CAST({number} AS UNSIGNED), CAST(/*M!100000 @@in_transaction * */ 1 AS UNSIGNED), \
             CAST(@@autocommit AS UNSIGNED); {PROOF}"
        );
        let answer = match ask(conn, question).await.whole(number, 3) {
            Err(error) if fault::of(&error) == Fault::NoTransaction => return Ok(false),
            answer => answer?,
        };
        let row = answer.first(number)?;
        let (is_open, is_manual) = (row.try_get::<u64, _>(1)? == 1, row.try_get::<u64, _>(2)? == 0);
        if !is_open {
            return Ok(false);
        }
        // A command of its own, since Galera reports only between commands that it has taken the transaction away.
        match MySql::run(conn, AssertSqlSafe(statement)).await {
            Err(error) if is_manual && is_read_only(&error) => Ok(false),
            written => written.map(|()| true),
        }
    }

    fn is_read_only(error: &sqlx::Error) -> bool {
        let error = error.as_database_error().and_then(|error| error.try_downcast_ref());
        error.is_some_and(|error: &MySqlDatabaseError| error.number() == 1792)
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
