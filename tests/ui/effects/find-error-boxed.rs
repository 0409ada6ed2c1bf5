#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
    #[effect(via = "STRIPE", call = "pay(key, id)", find = "ask(key)")] charge: u64,
) -> sqlx::Result<()> {
    let _ = &charge;
    Ok(())
}

async fn ask(_: &idem::effects::EffectKey) -> Result<idem::effects::Found<u64>, Box<dyn std::error::Error>> {
    todo!()
}

fn main() {}
