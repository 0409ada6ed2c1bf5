#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
) -> sqlx::Result<()> {
    #[effect(via = "STRIPE")]
    pay(key, id).await?;
    Ok(())
}

fn main() {}
