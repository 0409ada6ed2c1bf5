#![allow(unused)]

use idem::{Outcome, idempotent};
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "bare")]
async fn bare(_: &mut PgConnection, id: u32) -> Outcome<i64> {
    Outcome::Processed(1)
}

#[idempotent(key = "id", consumer = "wrapped")]
async fn wrapped(_: &mut PgConnection, id: u32) -> sqlx::Result<Outcome<()>> {
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "inner")]
async fn inner(_: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "outer")]
async fn outer(tx: &mut PgConnection, id: u32) -> sqlx::Result<Outcome<()>> {
    Ok(inner(tx, id).await?)
}

fn main() {}
