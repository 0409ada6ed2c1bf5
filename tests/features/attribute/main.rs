//! The attribute in ordinary code, without a service: it behaves like the hand-written function, or says why not.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod async_traits;
mod constants;
mod dates;
mod fits;
mod getters;
mod logs;
mod own_names;
mod parameters;
mod pool_errors;
mod service_structs;
mod sources;
mod workers;

use idem_tests::Fixture;
use sqlx::{PgConnection, PgPool, Postgres};

/// A database with the table of claims, and a counter.
async fn database() -> (Fixture<Postgres>, PgPool) {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(10).await;
    idem::migrate(&pool).await.unwrap();
    let counter = "CREATE TABLE counter (n bigint NOT NULL); INSERT INTO counter VALUES (0)";
    sqlx::raw_sql(counter).execute(&pool).await.unwrap();
    (fixture, pool)
}

async fn count(conn: &mut PgConnection) -> sqlx::Result<i64> {
    sqlx::query_scalar("SELECT n FROM counter").fetch_one(conn).await
}

/// Returns the counter as other connections see it.
async fn committed(pool: &PgPool) -> i64 {
    count(&mut pool.acquire().await.unwrap()).await.unwrap()
}

/// Prints all that the attribute has registered for this function, except for its name and its place.
fn declaration(function: &str) -> String {
    let mut handlers = idem::retention::handlers();
    let mut handler = handlers.find(|handler| handler.name == function).unwrap().clone();
    handler.name = "";
    handler.line = 0;
    format!("{handler:?}")
}

/// Reads and then writes, so concurrent calls lose updates unless a lock keeps them apart.
async fn increment(conn: &mut PgConnection) -> sqlx::Result<()> {
    let n = count(conn).await?;
    let update = sqlx::query("UPDATE counter SET n = $1").bind(n + 1);
    update.execute(conn).await.map(drop)
}
