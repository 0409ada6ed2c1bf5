use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "billing", timeout = 30)]
async fn bill(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", timeout = "0s")]
async fn bill_b(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", timeout = "400d")]
async fn bill_c(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", timeout = "soon")]
async fn bill_d(_tx: &mut PgConnection, id: &str) -> Result<(), sqlx::Error> {
    Ok(())
}

fn main() {}
