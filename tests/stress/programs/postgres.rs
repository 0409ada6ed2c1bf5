//! Programs on PostgreSQL.

mod acts;
mod caller;
mod dropped;
mod suite;
mod world;

use futures_util::StreamExt;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Pool, Row};

use crate::generate::Abilities;
use crate::program::{CopyEnd, Mishap};

pub(crate) use sqlx::{PgConnection as Conn, Postgres as Db};

pub(crate) const ABILITIES: Abilities = Abilities {
    copies: true,
    cancels_statements: true,
};

pub(crate) const CLOSES_WHAT_WAS_CANCELLED: bool = false;

/// sqlx 0.9.0 leaves a transaction open whose `begin` was dropped halfway (fixed in 0.9.1), and no delivery is there to
/// notice.
pub(crate) const BEGIN_LEAKS_ON_0_9_0: bool = true;

/// Whether the database may end a transaction by itself.
pub(crate) const ENDS_TRANSACTIONS: bool = false;

/// Whether idem keeps a transaction from committing by rolling it back, which leaves the connection usable.
pub(crate) const GIVES_UP_BY_ROLLBACK: bool = false;

pub(crate) const TABLES: &str = "CREATE TABLE effects (run bigint NOT NULL, attempt bigint NOT NULL, part bigint NOT NULL); \
    CREATE TABLE taken (id bigint PRIMARY KEY); INSERT INTO taken VALUES (1)";

pub(crate) const WRITE: &str = "INSERT INTO effects VALUES ($1, $2, $3)";

pub(crate) const WRITTEN: &str = "SELECT attempt, part FROM effects WHERE run = $1";

/// Changes nothing, under a lock that keeps everyone out.
pub(crate) const DDL: &str = "ALTER TABLE processed_messages ALTER COLUMN message_id SET NOT NULL";

pub(crate) fn options(url: &str) -> PgConnectOptions {
    url.parse().expect("a URL")
}

/// The first statement of a transaction has that transaction's time. The number proves that this answer belongs to this
/// question.
pub(crate) async fn state(conn: &mut Conn, number: u32) -> Result<String, sqlx::Error> {
    let sql = format!(
        "SELECT {number}, concat_ws(' ', CASE WHEN now() <> statement_timestamp() THEN 'in a transaction' END, \
         current_setting('lock_timeout'), current_setting('statement_timeout'), current_setting('search_path'), \
         current_setting('transaction_isolation'), current_user)"
    );
    let row = sqlx::raw_sql(sqlx::AssertSqlSafe(sql)).fetch_one(conn).await?;
    if row.try_get::<i32, _>(0).ok() != i32::try_from(number).ok() {
        return Ok("out of step".to_owned());
    }
    row.try_get(1)
}

/// Any error aborts the transaction.
pub(crate) async fn mishap(conn: &mut Conn, mishap: Mishap, _: &Pool<Db>) -> Result<(), sqlx::Error> {
    let failing = match mishap {
        Mishap::DuplicateKey => sqlx::query("INSERT INTO taken VALUES ($1)").bind(1_i64),
        Mishap::NoTable => sqlx::query("INSERT INTO nowhere VALUES (1)"),
        _ => sqlx::query("SELECT 1 / 0"),
    };
    failing.execute(conn).await.map(drop)
}

pub(crate) async fn copy_in(
    conn: &mut Conn,
    run: i64,
    attempt: usize,
    part: usize,
    end: CopyEnd,
) -> Result<(), sqlx::Error> {
    let mut copy = conn.copy_in_raw("COPY effects FROM STDIN").await?;
    let line = format!("{run}\t{attempt}\t{part}\n");
    copy.send(line.as_bytes()).await?;
    match end {
        CopyEnd::Finish => copy.finish().await.map(drop),
        CopyEnd::Abort => copy.abort("the body has changed its mind").await,
        CopyEnd::Drop => Ok(()),
    }
}

pub(crate) async fn copy_out(conn: &mut Conn, reads: bool) -> Result<(), sqlx::Error> {
    let sql = "COPY (SELECT generate_series(1, 2000)) TO STDOUT";
    let mut rows = conn.copy_out_raw(sql).await?;
    while let Some(row) = rows.next().await {
        row?;
        if !reads {
            break;
        }
    }
    Ok(())
}
