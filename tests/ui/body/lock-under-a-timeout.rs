#![allow(unused)]

use std::error::Error;
use std::time::Duration;

use idem::idempotent;
use sqlx::PgConnection;
use tokio::sync::{Mutex, RwLock};
use tokio::time::timeout;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SECOND: Duration = Duration::from_secs(1);

async fn update(conn: &mut PgConnection) -> Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "mutex")]
async fn mutex(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> Result<()> {
    let _guard = tokio::time::timeout(SECOND, lock.lock()).await?;
    update(tx).await
}

#[idempotent(key = "id", consumer = "writer")]
async fn writer(tx: &mut PgConnection, id: u32, lock: &RwLock<u32>) -> Result<()> {
    let mut total = timeout(SECOND, lock.write()).await?;
    *total += 1;
    update(tx).await
}

#[idempotent(key = "id", consumer = "in_a_block")]
async fn in_a_block(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> Result<()> {
    let Ok(_guard) = timeout(SECOND, async { lock.lock().await }).await else {
        return Err("busy".into());
    };
    update(tx).await
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "released_before")]
async fn released_before(tx: &mut PgConnection, id: u32, lock: &Mutex<()>) -> Result<()> {
    let guard = timeout(SECOND, lock.lock()).await?;
    drop(guard);
    update(tx).await
}

#[idempotent(key = "id", consumer = "copied")]
async fn copied(tx: &mut PgConnection, id: u32, rate: &Mutex<u32>) -> Result<()> {
    let rate = timeout(SECOND, async { *rate.lock().await }).await?;
    update(tx).await
}

#[idempotent(key = "id", consumer = "reader")]
async fn reader(tx: &mut PgConnection, id: u32, rate: &RwLock<u32>) -> Result<u32> {
    let rate = timeout(SECOND, rate.read()).await?;
    update(tx).await?;
    Ok(*rate)
}

fn main() {}
