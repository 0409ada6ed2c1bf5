#![deny(deprecated)]
#![allow(unused)]

use std::io::Write as _;

use idem::{Backend, Key, Tx, idempotent};
use sqlx::PgConnection;
use tokio::sync::{Mutex, RwLock};

trait Entry {
    const KIND: &str;
    fn kind(&self) -> &str;
    fn id(&self) -> u64;
}

trait Client {
    fn key_of(&self, event: &Event) -> String;
}

struct Event {
    id: u64,
    start: u64,
    stride: u64,
    line: Option<u64>,
}

async fn update(tx: &mut PgConnection) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(event.id - event.start)", consumer = "subtraction")]
async fn subtraction(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.start * event.stride + event.id", consumer = "packed")]
async fn packed(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(event.id, event.line.unwrap_or(0))", consumer = "part")]
async fn part(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id.as_ref()", consumer = "text")]
async fn text(_: &mut PgConnection, id: impl AsRef<str>) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "any_key")]
async fn any_key<K: Key>(_: &mut PgConnection, id: K) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "client.key_of(event)", consumer = "client")]
async fn client<C: Client, DB: Backend>(_: &mut Tx<'_, DB>, client: &C, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(T::KIND, entry.id())", consumer = "constant")]
async fn constant<T: Entry>(_: &mut PgConnection, entry: &T) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(entry.kind(), entry.id())", consumer = "kind")]
async fn kind(_: &mut PgConnection, entry: &impl Entry) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "entry.id()", consumer = "unique", allow_shared_consumer)]
async fn unique<T: Entry>(_: &mut PgConnection, entry: &T) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "counter")]
async fn counter(tx: &mut PgConnection, id: u64, count: &Mutex<u32>) -> sqlx::Result<()> {
    *count.lock().await += 1;
    {
        let mut count = count.lock().await;
        *count += 1;
    }
    update(tx).await?;
    let mut count = count.lock().await;
    *count += 1;
    Ok(())
}

#[idempotent(key = "id", consumer = "settings")]
async fn settings(tx: &mut PgConnection, id: u64, is_on: &RwLock<bool>) -> sqlx::Result<bool> {
    let is_on = is_on.read().await;
    let mut out = std::io::stdout().lock();
    update(tx).await?;
    writeln!(out, "{id}")?;
    Ok(*is_on)
}

#[idempotent(key = "id", consumer = "cache", allow_lock)]
async fn cache(tx: &mut PgConnection, id: u64, seen: &Mutex<Vec<u64>>) -> sqlx::Result<()> {
    let mut seen = seen.lock().await;
    update(tx).await?;
    seen.push(id);
    Ok(())
}

trait Notify {
    fn publish(&self, channel: &str) {}
}

impl Notify for PgConnection {}

#[idempotent(key = "id", consumer = "own_publish")]
async fn own_publish(tx: &mut PgConnection, id: u64) -> sqlx::Result<()> {
    tx.publish("orders");
    Ok(())
}

#[idempotent(key = "id.as_ref().to_uppercase()", consumer = "normalized")]
async fn normalized(_: &mut PgConnection, id: impl AsRef<str>) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(kind, entry.id())", consumer = "kind_beside")]
async fn kind_beside<T: Entry>(_: &mut PgConnection, kind: &str, entry: &T) -> sqlx::Result<()> {
    Ok(())
}

trait Context {
    fn tenant(&self) -> &str;
}

#[idempotent(key = "(context.tenant(), event.id)", consumer = "context")]
async fn context(_: &mut PgConnection, context: &dyn Context, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(context.tenant(), reference)", consumer = "context_first")]
async fn context_first(_: &mut PgConnection, context: &impl Context, reference: &str) -> sqlx::Result<()> {
    Ok(())
}

struct Envelope {
    message_id: u64,
}

#[idempotent(key = "(envelope.message_id, context.tenant())", consumer = "context_last")]
async fn context_last<C: Context>(_: &mut PgConnection, context: &C, envelope: &Envelope) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "prefix.to_owned() + id", consumer = "joined")]
async fn joined(_: &mut PgConnection, prefix: &str, id: &str) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(event.id, event.start + event.stride)", consumer = "sum")]
async fn sum(_: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = ("settings", tenant.unwrap_or("default")), version = "version", consumer = "default_tenant")]
async fn default_tenant(_: &mut PgConnection, tenant: Option<&str>, version: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(
    key = "match id { Some(id) => Some(id), _ => None }",
    business_key = "order",
    consumer = "optional_key"
)]
async fn optional_key(_: &mut PgConnection, id: Option<i64>, order: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "skipped_effect")]
#[tracing::instrument(skip(tx, charge))]
async fn skipped_effect(
    tx: &mut PgConnection,
    id: u64,
    #[effect(via = idem_ui_tests::STRIPE, call = idem_ui_tests::pay(key, id))] charge: u64,
) -> sqlx::Result<()> {
    update(tx).await
}

enum Outcome<T> {
    Processed(T),
    Rejected,
}

#[idempotent(key = "id", consumer = "own_outcome")]
async fn own_outcome(_: &mut PgConnection, id: u64) -> sqlx::Result<Outcome<u64>> {
    Ok(Outcome::Processed(id))
}

fn main() {}
