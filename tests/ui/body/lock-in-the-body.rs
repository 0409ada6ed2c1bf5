#![allow(unused)]

use idem::idempotent;
use sqlx::PgConnection;
use tokio::sync::{Mutex, MutexGuard, RwLock};

async fn update(tx: &mut PgConnection) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "mutex")]
async fn mutex(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> sqlx::Result<()> {
    let _guard = lock.lock().await;
    update(tx).await
}

#[idempotent(key = "id", consumer = "read_write")]
async fn read_write(tx: &mut PgConnection, id: u32, lock: &RwLock<()>) -> sqlx::Result<()> {
    if id > 0 {
        let guard = lock.write().await;
        update(tx).await?;
        drop(guard);
    }
    Ok(())
}

#[tracing::instrument(skip_all)]
#[idempotent(key = "id", consumer = "instrumented")]
async fn instrumented(tx: &mut PgConnection, id: u32, mut calls: MutexGuard<'_, u32>) -> sqlx::Result<()> {
    *calls += 1;
    update(tx).await
}

#[idempotent(key = "id", consumer = "own_data")]
async fn own_data(tx: &mut PgConnection, id: u32, cache: &Mutex<Vec<u32>>) -> sqlx::Result<()> {
    let mut cache = cache.lock().await;
    update(tx).await?;
    cache.push(id);
    Ok(())
}

#[idempotent(key = "id", consumer = "tried")]
async fn tried(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> sqlx::Result<()> {
    if let Ok(_guard) = lock.try_lock() {
        update(tx).await?;
    }
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "released_before")]
async fn released_before(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> sqlx::Result<()> {
    let guard = lock.lock().await;
    drop(guard);
    update(tx).await
}

#[idempotent(key = "id", consumer = "temporary")]
async fn temporary(tx: &mut PgConnection, id: u32, rate: &Mutex<u32>) -> sqlx::Result<()> {
    let rate = *rate.lock().await;
    update(tx).await
}

#[idempotent(key = "id", consumer = "parameter")]
async fn parameter(tx: &mut PgConnection, id: u32, mut calls: MutexGuard<'_, u32>) -> sqlx::Result<()> {
    *calls += 1;
    update(tx).await
}

#[idempotent(key = "id", consumer = "allowed", allow_lock)]
async fn allowed(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> sqlx::Result<()> {
    let _guard = lock.lock().await;
    update(tx).await
}

fn main() {}
