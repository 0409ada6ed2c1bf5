#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "pay(key, id)")] charge: anyhow::Result<u64>,
) -> sqlx::Result<()> {
    charge.unwrap();
    Ok(())
}

fn main() {}
