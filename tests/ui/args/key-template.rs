use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "{partition}:{offset}", consumer = "colon")]
async fn colon(_: &mut PgConnection, partition: i64, offset: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "order-{offset}", consumer = "prefix")]
async fn prefix(_: &mut PgConnection, partition: i64, offset: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "{partition}_{offset}", consumer = "joined")]
async fn joined(_: &mut PgConnection, partition: i64, offset: i64) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
