use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "billing", concurrency = 2)]
async fn bill(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", rate = "10/s")]
async fn bill_b(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

fn main() {}
