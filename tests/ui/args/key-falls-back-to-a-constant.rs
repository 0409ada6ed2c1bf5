#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

struct Event {
    id: Option<i64>,
    uuid: Option<[u8; 16]>,
    name: Option<String>,
    bytes: Option<Vec<u8>>,
    offset: i64,
}

#[idempotent(key = "event.id.unwrap_or_default()", consumer = "number")]
async fn number(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.uuid.unwrap_or_else(Default::default)", consumer = "array")]
async fn array(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.id.unwrap_or_default().to_string()", consumer = "converted")]
async fn converted(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.id.unwrap_or(-1)", consumer = "literal")]
async fn literal(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = event.name.unwrap_or_else(|| "none".to_owned()), consumer = "text")]
async fn text(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = format!("order-{}", event.name.unwrap_or_default()), consumer = "formatted")]
async fn formatted(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "match event.id { Some(id) => id, None => i64::MAX }", consumer = "matched")]
async fn matched(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.offset", consumer = "business", business_key = "event.id.unwrap_or(0)")]
async fn business(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.id.unwrap_or_default()", consumer = "batch", each = "event in events")]
async fn batch(_: &mut PgConnection, events: Vec<Event>) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = ("order", event.id.unwrap_or_default()), consumer = "beside_a_constant")]
async fn beside_a_constant(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "(event.offset, event.id.unwrap_or_default())", consumer = "tuple")]
async fn tuple(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = format!("{}-{}", event.offset, event.id.unwrap_or(0)), consumer = "two_parts")]
async fn two_parts(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.id.unwrap_or(event.offset)", consumer = "other_field")]
async fn other_field(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.name.unwrap_or_default()", consumer = "empty_string")]
async fn empty_string(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.name.as_deref().unwrap_or_default()", consumer = "empty_str")]
async fn empty_str(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = event.name.as_deref().unwrap_or(""), consumer = "empty_literal")]
async fn empty_literal(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.bytes.unwrap_or_default()", consumer = "empty_bytes")]
async fn empty_bytes(_: &mut PgConnection, event: Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = ("order", ids.get("order").unwrap_or(&0)), consumer = "looked_up")]
async fn looked_up(_: &mut PgConnection, ids: &std::collections::HashMap<String, i64>) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
