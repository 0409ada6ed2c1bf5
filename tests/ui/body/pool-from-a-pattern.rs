#![allow(unused)]

use std::sync::Arc;

use idem::idempotent;
use sqlx::{PgConnection, PgPool};

struct State {
    pool: PgPool,
    rate: i64,
}

struct Billing {
    pool: PgPool,
    state: Arc<State>,
    rate: i64,
}

enum Command {
    Pay { amount: i64 },
}

async fn update(conn: &mut PgConnection, amount: i64) -> sqlx::Result<()> {
    Ok(())
}

impl Billing {
    #[idempotent(key = "id", consumer = "of_self", pool = "self.pool")]
    async fn of_self(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        let Self { pool, rate, .. } = self;
        sqlx::query("DELETE FROM carts").execute(pool).await?;
        update(tx, *rate).await
    }

    #[idempotent(key = "id", consumer = "renamed")]
    async fn renamed(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        let Self { state, .. } = self;
        let State { pool: db, rate } = &**state;
        sqlx::query("DELETE FROM carts").execute(db).await?;
        update(tx, *rate).await
    }
}

struct Store<E> {
    db: E,
}

#[idempotent(key = "id", consumer = "generic_executor")]
async fn generic_executor<E: Sync>(tx: &mut PgConnection, id: u32, store: &Store<E>) -> sqlx::Result<()>
where
    for<'e> &'e &'e E: sqlx::PgExecutor<'e>,
{
    let Store { db } = store;
    sqlx::query("DELETE FROM carts").execute(&db).await?;
    update(tx, 1).await
}

// Nothing below gets a message.

impl Billing {
    #[idempotent(key = "id", consumer = "other_fields", pool = "self.pool")]
    async fn other_fields(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<u32> {
        let Self { pool, state, rate } = self;
        update(tx, state.rate + rate).await?;
        Ok(pool.size())
    }

    #[idempotent(key = "id", consumer = "hidden")]
    async fn hidden(&self, tx: &mut PgConnection, id: u32, command: Command) -> sqlx::Result<()> {
        let Self { pool, .. } = self;
        let Command::Pay { amount: pool } = command;
        update(tx, pool).await
    }

    #[idempotent(key = "id", consumer = "allowed", allow_pool)]
    async fn allowed(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        let Self { pool, .. } = self;
        let rate = sqlx::query_scalar("SELECT rate FROM rates").fetch_one(pool).await?;
        update(tx, rate).await
    }
}

struct Wrapper {
    db: sqlx::PgPool,
    inner: Store<i64>,
}

impl std::ops::Deref for Wrapper {
    type Target = Store<i64>;

    fn deref(&self) -> &Store<i64> {
        &self.inner
    }
}

#[idempotent(key = "id", consumer = "behind_deref")]
async fn behind_deref(tx: &mut PgConnection, id: u32, wrapper: &Wrapper) -> sqlx::Result<()> {
    let Store { db } = &**wrapper;
    update(tx, *db).await
}

fn main() {}
