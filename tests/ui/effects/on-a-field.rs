#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
) -> sqlx::Result<()> {
    struct Bill {
        #[effect(via = "STRIPE", call = "pay(key, id)")]
        charge: u64,
    }
    Ok(())
}

fn main() {}
