use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "billing", keep_type, replay)]
async fn bill(tx: &mut PgConnection, id: &str) -> Result<u64, sqlx::Error> {
    let deleted = sqlx::query("DELETE FROM carts WHERE id = $1").bind(id).execute(tx).await?;
    Ok(deleted.rows_affected())
}

fn main() {}
