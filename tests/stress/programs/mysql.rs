//! Programs on MariaDB.

mod acts;
mod caller;
mod dropped;
mod suite;
mod world;

use sqlx::mysql::MySqlConnectOptions;
use sqlx::{Pool, Row};

use crate::generate::Abilities;
use crate::program::{CopyEnd, Mishap};

pub(crate) use sqlx::{MySql as Db, MySqlConnection as Conn};

pub(crate) const ABILITIES: Abilities = Abilities {
    copies: false,
    cancels_statements: false,
};

/// sqlx may take the answer to a dropped statement for that of the next one, or wait forever. The docs of
/// `idem::Source` say to close a connection after a delivery on it was dropped, and a program does that.
pub(crate) const CLOSES_WHAT_WAS_CANCELLED: bool = true;

/// Cancelled connections are closed in any case.
pub(crate) const BEGIN_LEAKS_ON_0_9_0: bool = false;

/// Whether the database may end a transaction by itself.
pub(crate) const ENDS_TRANSACTIONS: bool = true;

/// Whether idem keeps a transaction from committing by rolling it back, which leaves the connection usable.
pub(crate) const GIVES_UP_BY_ROLLBACK: bool = false;

pub(crate) const TABLES: &str = "CREATE TABLE effects (run bigint NOT NULL, attempt bigint NOT NULL, part bigint NOT NULL, KEY (run)) ENGINE = InnoDB; \
    CREATE TABLE taken (id bigint PRIMARY KEY) ENGINE = InnoDB; INSERT INTO taken VALUES (1); \
    CREATE TABLE conflicts (id int PRIMARY KEY, n bigint NOT NULL) ENGINE = InnoDB; INSERT INTO conflicts VALUES (1, 0), (2, 0); \
    CREATE TABLE weight (n bigint) ENGINE = InnoDB";

pub(crate) const WRITE: &str = "INSERT INTO effects VALUES (?, ?, ?)";

pub(crate) const WRITTEN: &str = "SELECT attempt, part FROM effects WHERE run = ?";

pub(crate) const DDL: &str = "ALTER TABLE processed_messages COMMENT 'an operator was here'";

pub(crate) fn options(url: &str) -> MySqlConnectOptions {
    url.parse().expect("a URL")
}

/// The number proves that this answer belongs to this question.
pub(crate) async fn state(conn: &mut Conn, number: u32) -> Result<String, sqlx::Error> {
    let sql = format!(
        "SELECT CAST({number} AS SIGNED), CAST(CONCAT_WS(' ', @@autocommit, @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@completion_type, DATABASE(), \
         /*M!100000 IF(@@in_transaction, 'in a transaction', NULL), @@tx_isolation, IF(@@tx_read_only, 'read-only', NULL) */ \
         /*!80000 @@transaction_isolation, IF(@@transaction_read_only, 'read-only', NULL) */) AS CHAR)"
    );
    let row = sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).fetch_one(conn).await?;
    if row.try_get::<i64, _>(0).ok() != Some(number.into()) {
        return Ok("out of step".to_owned());
    }
    row.try_get(1)
}

pub(crate) async fn mishap(conn: &mut Conn, mishap: Mishap, others: &Pool<Db>) -> Result<(), sqlx::Error> {
    match mishap {
        Mishap::DuplicateKey => {
            let failing = sqlx::query("INSERT INTO taken VALUES (?)").bind(1);
            failing.execute(conn).await.map(drop)
        }
        Mishap::NoTable => {
            let failing = sqlx::query("INSERT INTO nowhere VALUES (1)");
            failing.execute(conn).await.map(drop)
        }
        _ => deadlock(conn, others).await,
    }
}

/// Loses to another transaction: the server rolls back the one that has changed less. The other one must not be dropped
/// with this future, which would leave its connection out of step.
async fn deadlock(conn: &mut Conn, others: &Pool<Db>) -> Result<(), sqlx::Error> {
    const FIRST: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 1";
    const SECOND: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 2";
    const WEIGHT: &str = "INSERT INTO weight WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50) SELECT i FROM n";
    sqlx::query(SECOND).execute(&mut *conn).await?;
    let others = others.clone();
    let other = tokio::spawn(async move {
        let mut other = others.begin().await?;
        // If there is no transaction left to lose, this must not wait for long.
        sqlx::raw_sql("SET innodb_lock_wait_timeout = 1")
            .execute(&mut *other)
            .await?;
        sqlx::query(WEIGHT).execute(&mut *other).await?;
        sqlx::query(FIRST).execute(&mut *other).await?;
        Ok::<_, sqlx::Error>(other)
    });
    let mut other = other.await.expect("no panic")?;
    let winner = tokio::spawn(async move {
        sqlx::query(SECOND).execute(&mut *other).await.ok();
        other.rollback().await.ok();
    });
    let lost = sqlx::query(FIRST).execute(conn).await;
    winner.await.expect("no panic");
    lost.map(drop)
}

#[allow(clippy::unused_async, reason = "as on PostgreSQL, which can")]
pub(crate) async fn copy_in(_: &mut Conn, _: i64, _: usize, _: usize, _: CopyEnd) -> Result<(), sqlx::Error> {
    unreachable!("not generated here")
}

#[allow(clippy::unused_async, reason = "as on PostgreSQL, which can")]
pub(crate) async fn copy_out(_: &mut Conn, _: bool) -> Result<(), sqlx::Error> {
    unreachable!("not generated here")
}
