// This is a warning. The case denies it, because only the messages of a failed build are compared.
#![deny(dead_code)]

use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "forgotten")]
async fn forgotten(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "called")]
async fn called(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

fn main() {
    let _ = async |pool: sqlx::PgPool| called(&pool, 1).await;
}
