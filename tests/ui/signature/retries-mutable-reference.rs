#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;

#[idempotent(key = "id", consumer = "drains", retries = 3)]
async fn drains(tx: &mut PgConnection, id: u32, rows: &mut Vec<u32>) -> sqlx::Result<()> {
    Ok(())
}

struct Buffer(Vec<u32>);

impl Buffer {
    #[idempotent(key = "id", consumer = "flushes", retries = 3)]
    async fn flush(&mut self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        Ok(())
    }
}

fn main() {}
