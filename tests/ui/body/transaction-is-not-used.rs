#![allow(unused)]

use idem::idempotent;
use idem_ui_tests::{STRIPE, pay};
use sqlx::{PgConnection, PgPool, PgTransaction};

struct Repository(PgPool);

impl Repository {
    async fn begin(&self) -> sqlx::Result<PgTransaction<'static>> {
        self.0.begin().await
    }

    async fn credit(&self) -> sqlx::Result<()> {
        sqlx::query("UPDATE accounts SET credits = credits + 1").execute(&self.0).await.map(drop)
    }
}

#[idempotent(key = "id", consumer = "unused")]
async fn unused(tx: &mut PgConnection, id: u32, accounts: &Repository) -> sqlx::Result<()> {
    accounts.credit().await
}

#[idempotent(key = "id", consumer = "shadowed")]
async fn shadowed(tx: &mut PgConnection, id: u32, accounts: &Repository) -> sqlx::Result<()> {
    let tx = accounts.begin().await?;
    tx.commit().await
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "underscore")]
async fn underscore(_tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(println!("{id}"))
}

#[idempotent(key = "id", consumer = "allowed")]
async fn allowed(#[allow(unused_variables)] tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(println!("{id}"))
}

#[idempotent(key = "id", consumer = "in_a_macro")]
async fn in_a_macro(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    tokio::try_join!(sqlx::query("SELECT 1").execute(tx)).map(drop)
}

#[idempotent(key = "id", consumer = "effect")]
async fn effect(tx: &mut PgConnection, id: u32, #[effect(via = "STRIPE", call = "pay(key, id)")] paid: u64) -> sqlx::Result<()> {
    Ok(println!("{id}"))
}

#[idempotent(key = "id", consumer = "stub")]
async fn stub(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    Ok(())
}

fn main() {}
