#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", isolation = "repeatable read", consumer = "sell")]
async fn sell(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("LOCK TABLE seats").execute(tx).await.map(drop)
}

#[idempotent(key = "id", isolation = "repeatable read", consumer = "second_statement")]
async fn second_statement(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("set local lock_timeout = 100; lock seats in exclusive mode").execute(tx).await.map(drop)
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "default_level")]
async fn default_level(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("LOCK TABLE seats").execute(tx).await.map(drop)
}

#[idempotent(key = "id", isolation = "read committed", consumer = "read_committed")]
async fn read_committed(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("LOCK TABLE seats").execute(tx).await.map(drop)
}

#[idempotent(key = "id", isolation = "repeatable read", consumer = "row_lock")]
async fn row_lock(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("SELECT 1 FROM seats FOR UPDATE -- no LOCK TABLE seats").execute(tx).await.map(drop)
}

fn main() {}
