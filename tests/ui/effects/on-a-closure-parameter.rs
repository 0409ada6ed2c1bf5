#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
) -> sqlx::Result<()> {
    let book = |#[effect(via = "STRIPE", call = "pay(key, id)")] charge: u64| charge;
    Ok(())
}

fn main() {}
