use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "billing", backoff = 1..5)]
async fn bill(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", backoff = "1s")]
async fn bill_b(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", backoff = "0s..1m")]
async fn bill_c(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", backoff = "5m..1s")]
async fn bill_d(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", backoff = "1s..400d")]
async fn bill_e(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", backoff = "1..5m")]
async fn bill_f(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

fn main() {}
