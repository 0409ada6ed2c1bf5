#![allow(unused)]

use idem::{Tx, idempotent};
use sqlx::{Acquire as _, PgConnection, Postgres};
use tokio::sync::Mutex;

struct Locks;

impl Locks {
    async fn lock<K>(&self, key: K) {}
}

struct Accounts;

impl Accounts {
    async fn lock(&self, conn: &mut PgConnection, id: u32) -> sqlx::Result<i64> {
        Ok(0)
    }
}

async fn update(conn: &mut PgConnection) -> sqlx::Result<u32> {
    Ok(0)
}

#[idempotent(key = "id", consumer = "by_id")]
async fn by_id(tx: &mut PgConnection, id: u32, locks: &Locks) -> sqlx::Result<u32> {
    let conn = &mut *tx;
    let account = update(conn).await?;
    let _guard = locks.lock(account).await;
    update(tx).await
}

#[idempotent(key = "id", consumer = "by_key")]
async fn by_key(tx: &mut Tx<'_, Postgres>, id: u32, locks: &Locks) -> sqlx::Result<u32> {
    let key = tx.key();
    let _guard = locks.lock(key).await;
    update(tx).await
}

#[idempotent(key = "id", consumer = "alias_under_a_mutex")]
async fn alias_under_a_mutex(tx: &mut PgConnection, id: u32, mutex: &Mutex<()>) -> sqlx::Result<u32> {
    let conn = &mut *tx;
    let _guard = mutex.lock().await;
    update(conn).await
}

#[idempotent(key = "id", consumer = "later_alias")]
async fn later_alias(tx: &mut PgConnection, id: u32, db: &Mutex<()>) -> sqlx::Result<u32> {
    let _guard = db.lock().await;
    let db = &mut *tx;
    update(db).await
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "row")]
async fn row(tx: &mut PgConnection, id: u32, accounts: &Accounts) -> sqlx::Result<u32> {
    let conn: &mut PgConnection = tx.acquire().await?;
    let again = &mut *conn;
    let balance = accounts.lock(again, id).await?;
    update(tx).await
}

#[idempotent(key = "id", consumer = "ended_alias")]
async fn ended_alias(tx: &mut PgConnection, id: u32, seen: &Mutex<Vec<u32>>) -> sqlx::Result<()> {
    {
        let c = &mut *tx;
        update(c).await?;
    }
    let mut seen = seen.lock().await;
    for c in 0..id {
        seen.push(c);
    }
    Ok(())
}

fn main() {}
