#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn bill(
    tx: &mut sqlx::PgConnection,
    id: &str,
) -> sqlx::Result<()> {
    #[tx]
    let conn = &mut *tx;
    Ok(())
}

fn main() {}
