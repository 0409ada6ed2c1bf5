#![allow(unused)]
use idem_ui_tests::*;

async fn unpaid(tx: &mut sqlx::PgConnection, id: &str) -> Result<Option<String>, Box<dyn std::error::Error>> {
    Ok(None)
}

#[idem::idempotent(key = "id", consumer = "billing")]
async fn remind(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", read = "unpaid(tx, id)", call = "pay(key, request)")] mail: Option<u64>,
) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
