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

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Declined(std::rc::Rc<str>);

async fn ask(_: &idem::effects::EffectKey) -> Result<u64, Declined> {
    todo!()
}

fn main() {}
