#![allow(unused)]

use std::time::{SystemTime, UNIX_EPOCH};

use idem::idempotent;
use sqlx::PgConnection;

// The macro knows these by their names.
struct Uuid;

impl Uuid {
    fn new_v4() -> u64 {
        4
    }

    fn new_v5(name: &str) -> u64 {
        5
    }
}

mod rand {
    pub fn random() -> u64 {
        4
    }
}

struct Event {
    id: Option<String>,
    name: String,
    now: u64,
    random: u64,
}

#[idempotent(key = "event.id.clone().unwrap_or_else(|| Uuid::new_v4().to_string())", consumer = "fallback")]
async fn fallback(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(&event.name, None.unwrap_or_else(rand::random))", consumer = "by_path")]
async fn by_path(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(&event.name, UNIX_EPOCH.elapsed().unwrap().as_secs())", consumer = "clock")]
async fn clock(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.name", business_key = format!("{}{:?}", event.name, SystemTime::now()), consumer = "in_a_macro")]
async fn in_a_macro(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.name", business_key = "(event.now, rand::random())", consumer = "random_action")]
async fn random_action(tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "Uuid::new_v5(&event.name)", consumer = "derived")]
async fn derived(tx: &mut PgConnection, event: &Event, now: u64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "(event.now, event.random, now)", consumer = "named_alike")]
async fn named_alike(tx: &mut PgConnection, event: &Event, now: u64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "event.name", consumer = "in_the_body")]
async fn in_the_body(_tx: &mut PgConnection, event: &Event) -> sqlx::Result<()> {
    let row_id = Uuid::new_v4();
    Ok(())
}

fn main() {}
