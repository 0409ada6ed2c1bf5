#![allow(unused)]
use idem::effects::Failed;
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "pay(key, id)", find = "look_up(key)")] charge: Result<u64, Failed>,
) -> sqlx::Result<()> {
    let Ok(charge) = charge else { return Ok(()) };
    Ok(())
}

fn main() {}
