#![allow(unused)]

use std::any::type_name;

use idem::idempotent;
use sqlx::PgConnection;

trait Entry {
    const KIND: &str;
    fn id(&self) -> u64;
}

trait Message {
    fn id(&self) -> u64;
}

#[idempotent(key = "entry.id()", consumer = "method")]
async fn method<T: Entry>(_: &mut PgConnection, entry: &T) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(tenant, T::id(&entry))", consumer = "by_path")]
async fn by_path<T: Entry>(_: &mut PgConnection, tenant: &str, entry: Box<T>) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", business_key = format!("entry-{}", entry.id()), consumer = "business")]
async fn business(_: &mut PgConnection, id: u64, entry: impl Entry) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "message.id()", consumer = "object")]
async fn object(_: &mut PgConnection, message: &dyn Message) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "entry.id()", each = "entry in entries", consumer = "batch")]
async fn batch<T: Entry>(_: &mut PgConnection, entries: Vec<T>) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(type_name::<T>(), entry.id())", consumer = "named")]
async fn named<T: Entry>(_: &mut PgConnection, entry: &T) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "entry.id()", version = "version", consumer = "versioned")]
async fn versioned<T: Entry>(_: &mut PgConnection, entry: &T, version: i64) -> sqlx::Result<()> {
    Ok(())
}

trait Stored {
    fn event_id(&self) -> u64;
    fn reference(&self) -> u64;
    fn serial(&self) -> u64;
}

struct Request {
    tenant_id: u64,
}

#[idempotent(key = "(request.tenant_id, entry.event_id())", consumer = "after_tenant")]
async fn after_tenant(_: &mut PgConnection, request: &Request, entry: &impl Stored) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(entry.reference(), tenant)", consumer = "before_tenant")]
async fn before_tenant(_: &mut PgConnection, tenant: &str, entry: &impl Stored) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(entry.event_id(), line)", consumer = "before_line")]
async fn before_line(_: &mut PgConnection, line: u32, entry: &impl Stored) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(entry.serial(), line)", consumer = "unusual_name")]
async fn unusual_name(_: &mut PgConnection, line: u32, entry: &impl Stored) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
