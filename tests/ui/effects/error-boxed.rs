#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "ask(key)")] charge: u64,
) -> sqlx::Result<()> {
    let _ = &charge;
    Ok(())
}

async fn ask(_: &idem::effects::EffectKey) -> Result<u64, Box<dyn std::error::Error>> {
    todo!()
}

fn main() {}
