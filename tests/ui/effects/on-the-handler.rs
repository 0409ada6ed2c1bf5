#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
#[effect(via = "STRIPE", call = "pay(key, id)")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    charge: u64,
) -> sqlx::Result<()> {
    let _ = &charge;
    Ok(())
}

fn main() {}
