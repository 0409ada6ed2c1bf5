#![allow(unused)]
use idem_ui_tests::*;

#[idem::idempotent(key = "id", consumer = "billing")]
#[tx]
async fn bill(
    tx: &mut Db,
    id: &str,
) -> sqlx::Result<()> {
    Ok(())
}

type Db = sqlx::PgConnection;

fn main() {}
