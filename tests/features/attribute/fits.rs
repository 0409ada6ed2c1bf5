//! The attribute among lints, generic helpers and spawned tasks.
#![deny(unfulfilled_lint_expectations)]

use idem::{Pruner, Tx, idempotent};
use idem_tests::consuming::until;
use sqlx::{Acquire, PgConnection, Postgres};

use crate::{count, database, increment};

#[expect(dead_code, reason = "rustc sees that nothing calls this handler")]
#[idempotent(key = "id", consumer = "forgotten")]
async fn forgotten(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

async fn generic_helper(db: impl Acquire<'_, Database = Postgres>) -> sqlx::Result<()> {
    increment(&mut *db.acquire().await?).await
}

#[idempotent(key = "id", consumer = "helpers", redelivery = "1h", retain = "1d")]
async fn with_helper(tx: &mut Tx<'_, Postgres>, id: u32) -> sqlx::Result<()> {
    generic_helper(&mut **tx).await
}

#[tokio::test]
async fn a_helper_that_takes_acquire_runs_on_the_connection_of_a_tx() {
    let (_fixture, pool) = database().await;
    assert!(with_helper(&pool, 1).await.unwrap().is_processed());
    assert!(with_helper(&pool, 1).await.unwrap().is_duplicate());
    assert_eq!(count(&mut pool.acquire().await.unwrap()).await.unwrap(), 1);
}

#[tokio::test]
async fn a_pruner_that_is_spawned_in_one_expression_prunes() {
    let (_fixture, pool) = database().await;
    let old =
        "INSERT INTO processed_messages (consumer, message_id, processed_at) VALUES ('helpers', '1', '2020-01-01')";
    sqlx::raw_sql(old).execute(&pool).await.unwrap();
    let pruning = tokio::spawn(Pruner::new(&pool).run());
    until("the old claim to go", async || {
        let claims = sqlx::query("SELECT FROM processed_messages").fetch_all(&pool).await;
        claims.unwrap().is_empty()
    })
    .await;
    pruning.abort();
}

/// Stays a hundred and one lines long, which is one more than clippy allows.
#[expect(clippy::too_many_lines, reason = "clippy sees the length of the body")]
#[expect(dead_code, reason = "only clippy needs it")]
#[idempotent(key = "id", consumer = "long")]
async fn long(_: &mut PgConnection, id: u32) -> sqlx::Result<&'static str> {
    Ok("
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
        .
    ")
}
