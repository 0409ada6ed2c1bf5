use sqlx::{Postgres, Transaction};

async fn count(tx: &mut Transaction<'static, Postgres>) -> Result<(), sqlx::Error> {
    idem::savepoint(tx, async |_| Ok(())).await
}

fn main() {}
