#![allow(unused)]
use idem::effect;
use idem_ui_tests::*;

#[effect(via = "STRIPE", call = "pay(key, id)")]
#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    charge: u64,
) -> sqlx::Result<()> {
    let _ = &charge;
    Ok(())
}

fn main() {}
