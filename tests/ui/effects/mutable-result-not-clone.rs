#![allow(unused)]
use idem_ui_tests::*;

#[derive(serde::Serialize, serde::Deserialize)]
struct Receipt {
    cents: u64,
}

async fn charge(key: &idem::effects::EffectKey) -> std::io::Result<Receipt> {
    Ok(Receipt { cents: 100 })
}

#[idem::idempotent(key = "id", consumer = "billing", retries = 3)]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "charge(key)")] mut receipt: Receipt,
) -> sqlx::Result<()> {
    receipt.cents += 5;
    Ok(())
}

fn main() {}
