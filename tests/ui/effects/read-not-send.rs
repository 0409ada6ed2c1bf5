#![allow(unused)]
use idem_ui_tests::*;

static COUNT: std::sync::Mutex<u32> = std::sync::Mutex::new(0);

async fn unpaid(tx: &mut sqlx::PgConnection, id: &str) -> sqlx::Result<Option<String>> {
    let count = COUNT.lock().unwrap();
    std::future::ready(Ok(None)).await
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
