//! Programs on SQLite.

mod acts;
mod caller;
mod dropped;
mod suite;
mod world;

use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode, SqliteSynchronous};
use sqlx::{Pool, Row};

use crate::generate::Abilities;
use crate::program::{CopyEnd, Mishap};

pub(crate) use sqlx::{Sqlite as Db, SqliteConnection as Conn};

pub(crate) const ABILITIES: Abilities = Abilities {
    copies: false,
    cancels_statements: true,
};

pub(crate) const CLOSES_WHAT_WAS_CANCELLED: bool = false;

/// sqlx still counts a transaction that SQLite has ended.
pub(crate) const BEGIN_LEAKS_ON_0_9_0: bool = true;

/// Whether the database may end a transaction by itself.
pub(crate) const ENDS_TRANSACTIONS: bool = true;

/// Whether idem keeps a transaction from committing by rolling it back, which leaves the connection usable.
pub(crate) const GIVES_UP_BY_ROLLBACK: bool = true;

pub(crate) const TABLES: &str = "CREATE TABLE effects (run integer NOT NULL, attempt integer NOT NULL, part integer NOT NULL); \
    CREATE TABLE taken (id integer PRIMARY KEY); INSERT INTO taken VALUES (1); \
    CREATE TABLE ending (id integer PRIMARY KEY ON CONFLICT ROLLBACK); INSERT INTO ending VALUES (1); \
    CREATE TABLE tripping (id integer); \
    CREATE TRIGGER trips BEFORE INSERT ON tripping BEGIN SELECT RAISE(ROLLBACK, 'tripped'); END";

pub(crate) const WRITE: &str = "INSERT INTO effects VALUES (?, ?, ?)";

pub(crate) const WRITTEN: &str = "SELECT attempt, part FROM effects WHERE run = ?";

pub(crate) const DDL: &str =
    "CREATE INDEX IF NOT EXISTS beside ON processed_messages (processed_at, consumer); DROP INDEX IF EXISTS beside";

/// No power cuts here.
pub(crate) fn options(url: &str) -> SqliteConnectOptions {
    let options: SqliteConnectOptions = url.parse().expect("a URL");
    options
        .journal_mode(SqliteJournalMode::Wal)
        .synchronous(SqliteSynchronous::Off)
}

/// BEGIN succeeds only outside a transaction.
pub(crate) async fn state(conn: &mut Conn, _: u32) -> Result<String, sqlx::Error> {
    let begun = sqlx::raw_sql("BEGIN IMMEDIATE").execute(&mut *conn).await;
    if begun.is_err() {
        return Ok("in a transaction, or kept out by one".to_owned());
    }
    sqlx::raw_sql("ROLLBACK").execute(&mut *conn).await?;
    let row = sqlx::raw_sql("PRAGMA busy_timeout").fetch_one(conn).await?;
    let timeout: i64 = row.try_get(0)?;
    Ok(format!("busy_timeout {timeout}"))
}

pub(crate) async fn mishap(conn: &mut Conn, mishap: Mishap, _: &Pool<Db>) -> Result<(), sqlx::Error> {
    let sql = match mishap {
        Mishap::DuplicateKey => "INSERT INTO taken VALUES (1)",
        Mishap::NoTable => "INSERT INTO nowhere VALUES (1)",
        Mishap::Ending => "INSERT OR ROLLBACK INTO taken VALUES (1)",
        Mishap::EndingByConstraint => "INSERT INTO ending VALUES (1)",
        Mishap::EndingByTrigger => "INSERT INTO tripping VALUES (1)",
    };
    sqlx::query(sql).execute(conn).await.map(drop)
}

#[allow(clippy::unused_async, reason = "as on PostgreSQL, which can")]
pub(crate) async fn copy_in(_: &mut Conn, _: i64, _: usize, _: usize, _: CopyEnd) -> Result<(), sqlx::Error> {
    unreachable!("not generated here")
}

#[allow(clippy::unused_async, reason = "as on PostgreSQL, which can")]
pub(crate) async fn copy_out(_: &mut Conn, _: bool) -> Result<(), sqlx::Error> {
    unreachable!("not generated here")
}
