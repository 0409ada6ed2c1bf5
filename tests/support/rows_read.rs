//! Counts the rows that a database reads. A suite compiles this file once for each database.

use sqlx::{AssertSqlSafe, Executor as _};

use super::Db;

/// Returns how many rows of this table have been read so far, through a pool of one connection. MySQL counts the rows of all
/// tables, and SQLite does not tell.
pub(crate) async fn rows_read(pool: &sqlx::Pool<Db>, table: &str) -> i64 {
    match <Db as sqlx::Database>::NAME {
        "PostgreSQL" => {
            let flush = format!("ANALYZE {table}; SELECT pg_stat_force_next_flush()");
            pool.execute(AssertSqlSafe(flush)).await.unwrap();
            let select = format!(
                "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relid = '{table}'::regclass"
            );
            sqlx::query_scalar(AssertSqlSafe(select)).fetch_one(pool).await.unwrap()
        }
        "MySQL" => {
            let analyze = format!("ANALYZE TABLE {table}");
            pool.execute(AssertSqlSafe(analyze)).await.unwrap();
            let status = "SHOW SESSION STATUS WHERE Variable_name IN ('Handler_read_next', 'Handler_read_rnd_next')";
            let counters: Vec<(String, String)> = sqlx::query_as(status).fetch_all(pool).await.unwrap();
            counters.iter().map(|(_, rows)| rows.parse::<i64>().unwrap()).sum()
        }
        _ => 0,
    }
}
