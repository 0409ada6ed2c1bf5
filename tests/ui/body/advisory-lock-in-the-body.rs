#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;
use sqlx::postgres::PgAdvisoryLock;

struct App {
    lock: PgAdvisoryLock,
}

#[idempotent(key = "id", consumer = "local")]
async fn local(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let account = PgAdvisoryLock::new("account");
    let guard = account.acquire(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "in_the_state")]
async fn in_the_state(tx: &mut PgConnection, id: u32, app: &App) -> sqlx::Result<()> {
    let guard = app.lock.try_acquire(&mut *tx).await?;
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "until_the_commit")]
async fn until_the_commit(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(tx).await?;
    Ok(())
}

fn main() {}
