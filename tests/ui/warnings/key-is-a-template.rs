// These are warnings. The case denies them, because only the messages of a failed build are compared.
#![deny(deprecated)]
#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

const BASE: i64 = 1000;

struct Record {
    partition: i64,
    offset: i64,
}

#[idempotent(key = "partition-offset", consumer = "bare")]
async fn bare(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "(partition, offset)", consumer = "tuple")]
async fn tuple(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "partition * 1_000_000 + offset", consumer = "packed")]
async fn packed(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "offset - BASE", consumer = "shifted")]
async fn shifted(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = format!("{partition}-{offset}", partition = partition, offset = offset), consumer = "formatted")]
async fn formatted(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "partition", version = "offset - record.offset", consumer = "relative")]
async fn relative(tx: &mut PgConnection, partition: i64, offset: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[allow(deprecated)]
#[idempotent(key = "end - start", consumer = "allowed")]
async fn allowed(tx: &mut PgConnection, start: i64, end: i64) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
