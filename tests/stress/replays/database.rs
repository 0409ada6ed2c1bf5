//! The handler and its effects. A message is a number: letters count up from 0, and new messages down from -1.

use std::collections::HashSet;
use std::ops::Range;

use idem::{Backend, DeadLetters, Outcome, Received, idempotent};
use idem_tests::Server;
use sqlx::{AssertSqlSafe, MySqlConnection, PgConnection, Pool, SqliteConnection};

pub(crate) const CONSUMER: &str = "billing";

pub(crate) type Billed = anyhow::Result<Outcome<()>>;

pub(crate) trait Db: Backend + Server<Db = Self> {
    fn bill(pool: &Pool<Self>, received: &Received, fails: bool) -> impl Future<Output = Billed> + Send;

    async fn numbers(pool: &Pool<Self>, sql: &str) -> Vec<i64>;

    async fn execute(pool: &Pool<Self>, sql: &'static str);
}

macro_rules! database {
    ($db:ty, $connection:ident, $handler:ident, $insert:literal) => {
        #[idempotent(
            key = "key(number)",
            consumer = "billing",
            attempts = 5,
            retain = "1s",
            redelivery = "500ms"
        )]
        async fn $handler(tx: &mut $connection, number: i64, fails: bool) -> anyhow::Result<()> {
            sqlx::query($insert).bind(number).execute(&mut *tx).await?;
            anyhow::ensure!(!fails, "no such account");
            Ok(())
        }

        impl Db for $db {
            async fn bill(pool: &Pool<Self>, received: &Received, fails: bool) -> Billed {
                Box::pin($handler(received.on(pool), received.json()?, fails)).await
            }

            async fn numbers(pool: &Pool<Self>, sql: &str) -> Vec<i64> {
                patiently(async || Ok(sqlx::query_scalar(AssertSqlSafe(sql)).fetch_all(pool).await?)).await
            }

            async fn execute(pool: &Pool<Self>, sql: &'static str) {
                sqlx::raw_sql(sql).execute(pool).await.unwrap();
            }
        }
    };
}

database!(
    sqlx::Postgres,
    PgConnection,
    postgres,
    "INSERT INTO effects VALUES ($1)"
);
database!(sqlx::MySql, MySqlConnection, mysql, "INSERT INTO effects VALUES (?)");
database!(sqlx::Sqlite, SqliteConnection, sqlite, "INSERT INTO effects VALUES (?)");

pub(crate) fn key(number: i64) -> String {
    format!("{}{number}", if number < 0 { "new" } else { "letter" })
}

pub(crate) async fn create<DB: Db>(pool: &Pool<DB>) {
    if DB::NAME == "SQLite" {
        DB::execute(pool, "PRAGMA journal_mode = WAL").await;
    }
    idem::migrate(pool).await.unwrap();
    DeadLetters::new(pool).migrate().await.unwrap();
    // Without a key, so that a second effect shows.
    DB::execute(pool, "CREATE TABLE effects (message bigint NOT NULL)").await;
}

/// Tries again after a transient error, since a frozen worker may hold any lock.
pub(crate) async fn patiently<T>(step: impl AsyncFn() -> anyhow::Result<T>) -> T {
    for _ in 0..100 {
        match step().await {
            Ok(value) => return value,
            Err(error) => assert!(idem::is_transient(&*error), "{error:?}"),
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    step().await.unwrap()
}

pub(crate) async fn assert_applied_once<DB: Db>(pool: &Pool<DB>, messages: Range<i64>) {
    let mut lost: HashSet<i64> = messages.collect();
    let mut doubled = DB::numbers(pool, "SELECT message FROM effects").await;
    doubled.retain(|message| !lost.remove(message));
    assert!(
        lost.is_empty() && doubled.is_empty(),
        "lost: {lost:?}, doubled: {doubled:?}"
    );
}
