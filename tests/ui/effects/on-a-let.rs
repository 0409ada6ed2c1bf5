#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
) -> sqlx::Result<()> {
    #[effect(via = "STRIPE")]
    let charge = pay(key, id).await?;
    charge.count_ones();
    Ok(())
}

fn main() {}
