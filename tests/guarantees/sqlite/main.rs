//! The contract on SQLite, and tests specific to it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

// The contract finds its helpers under this name.
extern crate self as idem_tests;
mod support;
use support::{Fixture, Proxy, Wire, cancelled_after, poll_times, shuffled};

#[path = "../contract/mod.rs"]
mod contract;

#[path = "../contract/hooks.rs"]
mod hooks;
#[path = "../contract/memory.rs"]
mod memory;
#[path = "../contract/not_by_day/mod.rs"]
mod not_by_day;
#[path = "../contract/plain.rs"]
mod plain;
#[path = "../contract/upgrade.rs"]
mod upgrade;

mod db {
    pub(crate) use crate::plain::*;
    pub(crate) use idem_tests_macros::sqlite as only_on;
    pub(crate) use sqlx::{Sqlite as Db, SqliteConnection as Conn};

    /// How its protocol is framed, if it has one.
    pub(crate) const WIRE: Option<idem_tests::Wire> = None;
    /// The minimum number of round trips per delivery.
    pub(crate) const WAITS: usize = 1;
    /// Whether sqlx gets out of step when a statement is cancelled.
    pub(crate) const CANCELLED_IS_UNUSABLE: bool = false;
    pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES (?)";
    pub(crate) const EFFECTS_OF: &str = "SELECT count(*) FROM effects WHERE message = ?";
    pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message text NOT NULL)";
    /// Whether a transaction has an isolation level.
    pub(crate) const HAS_LEVELS: bool = false;
    /// Whether a failed statement aborts the transaction.
    pub(crate) const ABORTS: bool = false;
    /// Prepares a session in which [`conflict`] is possible.
    pub(crate) const SNAPSHOTS: &str = "SELECT 1";
    pub(crate) const CONFLICTS: &str = "CREATE TABLE conflicts (id integer PRIMARY KEY, n integer NOT NULL); INSERT INTO conflicts VALUES (1, 0), (2, 0)";
    /// The table of claims as created by the first version, before any argument needed its own column.
    pub(crate) const OLDER: &str = r"CREATE TABLE IF NOT EXISTS processed_messages (
  consumer     text NOT NULL,
  message_id   text NOT NULL,
  processed_at text NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  PRIMARY KEY (consumer, message_id)
) WITHOUT ROWID;";
    pub(crate) const ADD_COLUMNS: &str = idem::sql::SQLITE_UPGRADE;
    /// How long the session waits for locks: [`SET`] after [`SET_OWN_WAIT`].
    pub(crate) const OWN_WAIT: &str = "PRAGMA busy_timeout";
    pub(crate) const SET_OWN_WAIT: &str = "PRAGMA busy_timeout = 7000";
    pub(crate) const WAIT_A_DAY: &str = "PRAGMA busy_timeout = 86400000";
    pub(crate) const SET: i64 = 7000;
    /// SQLite does not show who waits, so tests have to assume that somebody does.
    pub(crate) const WAITS_FOR_ROWS: &str = "SELECT 1";
    /// What was applied, in order.
    pub(crate) const LOG: &str = "CREATE TABLE log (id integer PRIMARY KEY AUTOINCREMENT, version integer NOT NULL)";
    /// The age of the oldest claim in milliseconds.
    pub(crate) const OLDEST: &str = "SELECT CAST((julianday('now') - julianday(min(processed_at))) * 86400000.0 + 1 AS integer) FROM processed_messages";
    /// The fence refuses a COMMIT in the body.
    pub(crate) const COMMITS_ARE_REFUSED: bool = true;
    pub(crate) const CLAIMS_OF: &str = "SELECT count(*) FROM processed_messages WHERE message_id = ?";

    /// SQLite has only one.
    pub(crate) fn level(_: &mut Conn) -> std::future::Ready<Result<String, sqlx::Error>> {
        std::future::ready(Ok("serializable".to_owned()))
    }

    /// Loses to another transaction. A delivery begins as a writer, so nobody else can write. But its body may lose in
    /// another database: a transaction that has read there, and writes after another one has written, gets
    /// `SQLITE_BUSY_SNAPSHOT`.
    pub(crate) async fn conflict(pool: &sqlx::Pool<Db>, _: &mut Conn) -> Result<(), sqlx::Error> {
        let file = pool.connect_options().get_filename().with_extension("other");
        let options = sqlx::sqlite::SqliteConnectOptions::new()
            .filename(file)
            .create_if_missing(true)
            .journal_mode(sqlx::sqlite::SqliteJournalMode::Wal);
        let other = sqlx::SqlitePool::connect_with(options).await?;
        sqlx::raw_sql("CREATE TABLE IF NOT EXISTS conflicts (n integer)")
            .execute(&other)
            .await?;
        let mut reader = other.begin().await?;
        sqlx::query("SELECT n FROM conflicts").fetch_all(&mut *reader).await?;
        sqlx::query("INSERT INTO conflicts VALUES (1)").execute(&other).await?;
        let lost = sqlx::query("INSERT INTO conflicts VALUES (2)")
            .execute(&mut *reader)
            .await;
        drop(reader);
        other.close().await;
        lost.map(drop)
    }
}

mod in_memory;
mod journals;
mod new_columns;
mod particular;
mod particular_ends;
mod particular_faults;

#[path = "../contract/blame.rs"]
mod blame;
mod blamed;
