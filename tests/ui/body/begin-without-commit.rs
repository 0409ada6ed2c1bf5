#![allow(unused)]

use idem::idempotent;
use sqlx::{Connection, Executor as _, PgConnection, PgTransaction};

async fn update(conn: &mut PgConnection) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "same_name")]
async fn same_name(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let mut tx = tx.begin().await?;
    sqlx::query("DELETE FROM carts").execute(&mut *tx).await?;
    update(&mut tx).await
}

#[idempotent(key = "id", consumer = "through_an_alias")]
async fn through_an_alias(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let conn = &mut *tx;
    let mut nested = Connection::begin(conn).await.expect("a transaction");
    nested.execute("DELETE FROM carts").await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "temporary")]
async fn temporary(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    update(&mut *tx.begin().await?).await
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "committed")]
async fn committed(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let mut tx = tx.begin().await?;
    update(&mut tx).await?;
    tx.commit().await
}

#[idempotent(key = "id", consumer = "dry_run")]
async fn dry_run(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let mut nested = tx.begin().await?;
    update(&mut nested).await?;
    nested.rollback().await
}

#[idempotent(key = "id", consumer = "dropped")]
async fn dropped(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    let mut nested = tx.begin().await?;
    update(&mut nested).await?;
    drop(nested);
    Ok(())
}

async fn finish(nested: PgTransaction<'_>) -> sqlx::Result<()> {
    nested.commit().await
}

#[idempotent(key = "id", consumer = "passed_on")]
async fn passed_on(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    finish(tx.begin().await?).await?;
    let nested = {
        let mut nested = tx.begin().await?;
        update(&mut nested).await?;
        nested
    };
    tokio::try_join!(finish(nested))?;
    Ok(())
}

mod imports {
    pub async fn begin(conn: &mut sqlx::PgConnection) -> sqlx::Result<String> {
        Ok("import-1".to_owned())
    }
}

#[idempotent(key = "id", consumer = "other_begin")]
async fn other_begin(tx: &mut PgConnection, id: u32) -> sqlx::Result<usize> {
    let import = imports::begin(tx).await?;
    Ok(str::len(&import))
}

fn main() {}
