#![allow(unused)]

use idem::idempotent;
use sqlx::{PgConnection, PgPool};

struct App {
    store: PgPool,
}

impl App {
    fn db(&self) -> &PgPool {
        &self.store
    }

    fn write_pool(&self) -> PgPool {
        self.store.clone()
    }

    fn into_db(self) -> String {
        String::new()
    }
}

mod extension {
    pub trait Threads {
        fn thread_pool(&self) {}
    }

    impl Threads for super::App {}
}

async fn helper(_: &PgPool, _: i64) -> sqlx::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "getters")]
async fn getters(_: &mut PgConnection, id: u32, app: &App) -> sqlx::Result<()> {
    helper(app.db(), id.into()).await?;
    let pool = app.write_pool();
    helper(&pool, 1).await
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "allowed", allow_pool)]
async fn allowed(_: &mut PgConnection, id: u32, app: &App) -> sqlx::Result<()> {
    helper(app.db(), 1).await
}

#[idempotent(key = "id", consumer = "no_pool")]
async fn no_pool(_: &mut PgConnection, id: u32, app: App) -> sqlx::Result<String> {
    if app.db().is_closed() {
        return Ok(app.into_db());
    }
    Ok(app.into_db())
}

#[idempotent(key = "id", consumer = "own_trait")]
async fn own_trait(_: &mut PgConnection, id: u32, app: &App) -> sqlx::Result<()> {
    use extension::Threads as _;
    app.thread_pool();
    Ok(())
}

fn main() {}
