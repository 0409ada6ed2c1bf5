#![allow(unused)]
use idem_ui_tests::*;

async fn unpaid(tx: &mut sqlx::PgConnection, id: &str) -> sqlx::Result<Option<String>> {
    Ok(None)
}

#[idem::idempotent(key = "id", consumer = "billing")]
async fn remind(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", read = "unpaid(tx, id)", call = "pay(key, request)")] mail: u64,
) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
