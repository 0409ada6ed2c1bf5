use idem::{Outcome, Tx, idempotent};
use sqlx::{PgPool, PgTransaction, Postgres, Transaction};

async fn helper(tx: &mut Transaction<'static, Postgres>) -> sqlx::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await.map(drop)
}

#[idempotent(key = "id", consumer = "long")]
async fn long(tx: &mut Transaction<'static, Postgres>, id: i64) -> sqlx::Result<()> {
    helper(tx).await
}

#[idempotent(key = "id", consumer = "short", retries = 3)]
async fn short(tx: &mut PgTransaction<'static>, id: i64) -> sqlx::Result<()> {
    helper(tx).await
}

#[idempotent(key = "id", consumer = "own")]
async fn own(tx: &mut Tx<'static, Postgres>, id: i64) -> sqlx::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await.map(drop)
}

async fn caller(pool: &PgPool) -> sqlx::Result<[Outcome<()>; 3]> {
    Ok([long(pool, 1).await?, short(pool, 1).await?, own(pool, 1).await?])
}

fn main() {}
