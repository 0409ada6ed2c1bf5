#![allow(unused)]
use idem_ui_tests::*;

struct Mail;

async fn unpaid(tx: &mut sqlx::PgConnection, id: &str) -> sqlx::Result<Option<Mail>> {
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
