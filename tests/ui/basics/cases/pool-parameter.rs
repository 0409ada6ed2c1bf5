use idem::idempotent;
use sqlx::{SqliteConnection, SqlitePool};

struct OrderPaid {
    id: String,
    account: i64,
    amount: i64,
}

#[idempotent(key = "event.id", consumer = "billing")]
async fn add_credits(
    tx: &mut SqliteConnection,
    pool: &SqlitePool,
    event: &OrderPaid,
) -> Result<(), sqlx::Error> {
    sqlx::query("INSERT INTO audit DEFAULT VALUES").execute(pool).await?;
    sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE id = $2")
        .bind(event.amount)
        .bind(event.account)
        .execute(tx)
        .await?;
    Ok(())
}

fn main() {}
