//! What becomes of a message whose body is stuck in a query, hides its error's cause, or sets its own isolation level.

use super::hazards::assert_has;
use super::*;

#[idempotent(key = "id", consumer = "slow", attempts = 2, timeout = "1s", retain = "forever")]
async fn slow(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    let sql = "LOCK TABLE effects; SELECT pg_sleep(900)";
    sqlx::raw_sql(sql).execute(tx).await.map(drop)
}

#[tokio::test]
async fn p5_a_query_that_outlasts_the_timeout_becomes_a_dead_letter_and_holds_up_nobody() {
    let test = Test::with_panics().await;
    test.send("slow", "a", "");
    test.send("paid", "b", "");
    let running = Running::start(test.service(test.consumer().on("slow", slow).on("paid", bill)));
    running.until_healthy().await;
    until("the dead letter", async || !test.letters().await.is_empty()).await;
    assert_eq!(
        test.letters().await,
        ["slow: the handler was cancelled after its timeout of 1s"]
    );
    until("the payment", async || test.effects().await == ["bill b"]).await;
    running.stop().await;
}

#[derive(Debug, thiserror::Error)]
enum Flattened {
    #[error("{0}")]
    Database(String),
    #[error("the delivery has failed")]
    Delivery(#[from] idem::Error),
}

#[idempotent(key = "id", consumer = "flat", attempts = 3, retain = "forever")]
async fn flattens(tx: &mut PgConnection, MessageId(id): MessageId) -> Result<(), Flattened> {
    let conflict = sqlx::raw_sql("DO 'BEGIN RAISE serialization_failure; END'");
    let result = conflict.execute(tx).await.map(drop);
    result.map_err(|error| Flattened::Database(error.to_string()))
}

#[tokio::test]
async fn the_dead_letter_of_a_database_error_that_was_kept_as_text_says_how_to_keep_its_cause() {
    let test = Test::new().await;
    test.send("flat", "a", "");
    test.settle(test.consumer().on("flat", flattens)).await;
    let letters = test.letters().await;
    assert_has(&letters[0], "serialization_failure");
    assert_has(&letters[0], "; idem sees no cause behind this error");
    assert_has(&letters[0], "keep the `sqlx::Error` as its source");
    assert_has(&letters[0], "keep the `sqlx::Error` as its source");
}

#[idempotent(key = "id", consumer = "level", retain = "forever")]
#[expect(deprecated, reason = "the attribute warns of this too")]
async fn sets_level(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    let level = sqlx::raw_sql("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
    level.execute(tx).await.map(drop)
}

#[tokio::test]
async fn the_dead_letter_of_a_body_that_sets_its_isolation_level_names_the_argument() {
    let test = Test::new().await;
    test.send("level", "a", "");
    test.settle(test.consumer().on("level", sets_level)).await;
    assert_has(&test.letters().await[0], "add `isolation = \"serializable\"`");
}
