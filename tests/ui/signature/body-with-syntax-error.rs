use idem::{Outcome, idempotent};
use sqlx::{PgConnection, PgPool};

struct Event {
    id: String,
    amount: i64,
}

#[idempotent(key = "event.id", consumer = "field")]
async fn field(tx: &mut PgConnection, event: &Event) -> sqlx::Result<i64> {
    let _amount = event.;
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(event.amount)
}

#[idempotent(key = "event.id", consumer = "semicolon", retries = 3)]
async fn semicolon(tx: &mut PgConnection, event: &Event) -> sqlx::Result<i64> {
    sqlx::query("SELECT 1").execute(tx).await?
    Ok(event.amount)
}

async fn caller(pool: &PgPool, event: &Event) -> sqlx::Result<[Outcome<i64>; 2]> {
    Ok([field(pool, event).await?, semicolon(pool, event).await?])
}

fn main() {}
