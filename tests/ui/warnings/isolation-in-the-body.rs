// These are warnings. The case denies them, because only the messages of a failed build are compared.
#![deny(deprecated)]
#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "late")]
async fn late(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ").execute(tx).await.map(drop)
}

#[idempotent(key = "id", consumer = "on_mysql")]
async fn on_mysql(tx: &mut sqlx::MySqlConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED").execute(tx).await.map(drop)
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "default_level")]
async fn default_level(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SET TRANSACTION ISOLATION LEVEL READ COMMITTED").execute(tx).await.map(drop)
}

#[idempotent(key = "id", isolation = "serializable", consumer = "same_level")]
async fn same_level(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE").execute(tx).await.map(drop)
}

#[idempotent(key = "id", consumer = "other_setting")]
async fn other_setting(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SET LOCAL statement_timeout = 1000").execute(tx).await.map(drop)
}

fn main() {}
