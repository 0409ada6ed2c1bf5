//! A PostgreSQL primary dies, and the standby takes over: what is lost, what is applied twice, and how the settings
//! affect that. The page `src/clusters.md` refers to these tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod cluster;
mod limits;
mod line;
mod rounds;
mod waiting;

use idem::idempotent;
use sqlx::PgConnection;

#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error("delivery: {0}")]
    Delivery(#[from] idem::Error),
    #[error("database: {0}")]
    Database(#[from] sqlx::Error),
}

/// Adds a row each time it is applied, and updates the sum.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, in_flight = "1s")]
async fn bill(tx: &mut PgConnection, message: i64) -> Result<(), Failed> {
    sqlx::query("INSERT INTO effects VALUES ($1)")
        .bind(message)
        .execute(&mut *tx)
        .await?;
    sqlx::query("UPDATE accounts SET credits = credits + 1 WHERE id = $1 % 10")
        .bind(message)
        .execute(tx)
        .await?;
    Ok(())
}
