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

#[idempotent(key = "(partition, record.partition / record.offset)", consumer = "other_sign")]
async fn other_sign(tx: &mut PgConnection, partition: i64, record: Record) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "i64::from(partition)-offset", consumer = "widened")]
async fn widened(tx: &mut PgConnection, partition: i32, offset: i64) -> sqlx::Result<()> {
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

fn main() {}
