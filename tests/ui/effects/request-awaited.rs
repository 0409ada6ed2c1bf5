#![allow(unused)]
use idem_ui_tests::*;

async fn address(id: &str) -> String {
    String::new()
}

#[idem::idempotent(key = "id", consumer = "billing")]
async fn remind(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", request = "address(id).await", call = "pay(key, request)")] mail: u64,
) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
