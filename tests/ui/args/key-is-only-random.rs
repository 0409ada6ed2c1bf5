#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

// The macro knows these by their names.
struct Uuid;
struct Utc;

impl Uuid {
    fn new_v4() -> u64 {
        4
    }
}

impl Utc {
    fn now() -> u64 {
        4
    }
}

#[idempotent(key = "Uuid::new_v4()", consumer = "random")]
async fn random(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "Utc::now().to_string()", consumer = "clock")]
async fn clock(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
