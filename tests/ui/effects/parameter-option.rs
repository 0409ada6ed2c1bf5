#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "pay(key, id)", find = "look_up(key)")] charge: Option<u64>,
) -> sqlx::Result<()> {
    charge.unwrap();
    Ok(())
}

fn main() {}
