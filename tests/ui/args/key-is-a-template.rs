#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

struct Record {
    partition: i64,
    offset: i64,
}

#[idempotent(key = "{partition}-{offset}", consumer = "template")]
async fn template(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "{record.partition}/{record.offset}", consumer = "fields")]
async fn fields(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "offset", business_key = "{partition}+{offset}", consumer = "business")]
async fn business(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
