//! The plain sqlx calls of both contenders, for each database.

use sqlx::{AssertSqlSafe, MySql, Postgres, Result, Sqlite};

use super::work::Order;
use crate::statements::{EFFECT, MYSQL_EFFECT};

const ADVANCE: &str = "INSERT INTO processed_messages (consumer, message_id, version) VALUES ('versions', $1, $2) \
    ON CONFLICT (consumer, message_id) DO UPDATE SET version = excluded.version \
    WHERE processed_messages.version < excluded.version";
const MYSQL_ADVANCE: &str = "INSERT INTO processed_messages (consumer, message_id, version) VALUES ('versions', ?, ?) \
    ON DUPLICATE KEY UPDATE version = GREATEST(version, VALUES(version))";

pub(super) trait Sql: idem::Backend {
    /// The column of a number that the database counts up.
    const SERIAL: &str;

    /// Runs a statement that is written for PostgreSQL, and returns how many rows it has changed.
    fn execute(conn: &mut Self::Connection, sql: &str, texts: &[&str]) -> impl Future<Output = Result<u64>> + Send;

    fn fetch_text(conn: &mut Self::Connection, sql: &str, key: &str) -> impl Future<Output = Result<String>> + Send;

    /// Raises a key's version, and returns how many rows that has changed.
    fn raise_version(conn: &mut Self::Connection, key: &str, version: i64) -> impl Future<Output = Result<u64>> + Send;

    /// The handler's own work.
    fn credit(conn: &mut Self::Connection, account: i32) -> impl Future<Output = Result<i32>> + Send;

    fn insert_jobs(conn: &mut Self::Connection, orders: &[Order]) -> impl Future<Output = Result<u64>> + Send {
        async {
            let rows = vec!["(?, 'job', ?)"; orders.len()].join(", ");
            let insert = format!("INSERT INTO own_queue (id, kind, payload) VALUES {rows} ON CONFLICT DO NOTHING");
            let texts: Vec<String> = orders
                .iter()
                .flat_map(|order| [order.id.clone(), order.json()])
                .collect();
            let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
            Self::execute(conn, &insert, &texts).await
        }
    }
}

fn for_mysql(sql: &str) -> String {
    let sql = match sql.strip_suffix("ON CONFLICT DO NOTHING") {
        Some(insert) => insert.replacen("INSERT", "INSERT IGNORE", 1),
        None => sql.to_owned(),
    };
    let sql = sql.replace("AS bytea", "AS binary").replace("AS text", "AS char");
    sql.replace("$1", "?").replace("$2", "?").replace("$3", "?")
}

fn for_sqlite(sql: &str) -> String {
    sql.replace("AS bytea", "AS blob")
}

macro_rules! calls {
    ($translate:path, $advance:expr, $credit:expr) => {
        async fn execute(conn: &mut Self::Connection, sql: &str, texts: &[&str]) -> Result<u64> {
            let mut query = sqlx::query(AssertSqlSafe($translate(sql)));
            for text in texts {
                query = query.bind(*text);
            }
            Ok(query.execute(conn).await?.rows_affected())
        }

        async fn fetch_text(conn: &mut Self::Connection, sql: &str, key: &str) -> Result<String> {
            let query = sqlx::query_scalar(AssertSqlSafe($translate(sql)));
            query.bind(key).fetch_one(conn).await
        }

        async fn raise_version(conn: &mut Self::Connection, key: &str, version: i64) -> Result<u64> {
            let query = sqlx::query($advance).bind(key).bind(version);
            Ok(query.execute(conn).await?.rows_affected())
        }

        async fn credit(conn: &mut Self::Connection, account: i32) -> Result<i32> {
            sqlx::query($credit).bind(account).execute(conn).await?;
            Ok(account)
        }
    };
}

impl Sql for Postgres {
    const SERIAL: &str = "bigserial PRIMARY KEY";

    calls!(str::to_owned, ADVANCE, EFFECT);

    async fn insert_jobs(conn: &mut Self::Connection, orders: &[Order]) -> Result<u64> {
        let insert = "INSERT INTO own_queue (id, kind, payload) SELECT id, 'job', payload \
            FROM unnest($1::text[], $2::text[]) AS job (id, payload) ON CONFLICT DO NOTHING";
        let (ids, payloads): (Vec<_>, Vec<_>) = orders.iter().map(|order| (order.id.clone(), order.json())).unzip();
        let query = sqlx::query(insert).bind(ids).bind(payloads);
        Ok(query.execute(conn).await?.rows_affected())
    }
}

impl Sql for MySql {
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";

    calls!(for_mysql, MYSQL_ADVANCE, MYSQL_EFFECT);
}

impl Sql for Sqlite {
    const SERIAL: &str = "integer PRIMARY KEY";

    calls!(for_sqlite, ADVANCE, EFFECT);
}
