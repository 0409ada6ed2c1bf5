//! P4: a failure that is not the message's fault is transient, at the claim, in the body and at COMMIT. A failure that
//! the message causes is not.

use crate::blamed::{AHEAD, AHEAD_SETUP, CLAIM_FAILS, KEY_AT_FAULT, MESSAGE_AT_FAULT};
use crate::contract::*;

/// Keeps its cause in the chain of sources.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Kept {
    #[error("delivery: {0}")]
    Delivery(#[from] idem::Error),
    #[error("database: {0}")]
    Database(#[from] sqlx::Error),
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn kept(#[tx] tx: &mut Conn, message: &str) -> Result<(), Kept> {
    Ok(effect(tx, message).await?)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn plain(#[tx] tx: &mut Conn, message: &str) -> Result<(), sqlx::Error> {
    effect(tx, message).await
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn any(#[tx] tx: &mut Conn, message: &str) -> anyhow::Result<()> {
    Ok(effect(tx, message).await?)
}

/// Delivers the message with each kind of error type. Returns whether all call the error transient; they must agree.
/// `break_it` has run before. A setting of the session is repeated, because a read-only connection is replaced.
async fn is_transient(test: &Test, message: &str, what: &str, break_it: &str) -> bool {
    let broken = async || {
        run_on(&test.pool, if break_it.starts_with("SET ") { break_it } else { "" }).await;
        &test.pool
    };
    let mut verdicts = Vec::new();
    for form in FORMS {
        let error = deliver(form, broken().await, message, Body::Panics).await;
        verdicts.push(idem::is_transient(&error.expect_err(what)));
    }
    let error = kept(broken().await, message).await.expect_err(what);
    verdicts.push(idem::is_transient(&error));
    let error = plain(broken().await, message).await.expect_err(what);
    verdicts.push(idem::is_transient(&error));
    let error = any(broken().await, message).await.expect_err(what);
    verdicts.push(idem::is_transient(&*error));
    assert!(
        verdicts.iter().all(|verdict| *verdict == verdicts[0]),
        "{what}: {verdicts:?}"
    );
    verdicts[0]
}

async fn run_on(pool: &Pool<Db>, sql: &str) {
    let mut conn = pool.acquire().await.unwrap();
    for statement in sql.split(";;").filter(|sql| !sql.is_empty()) {
        run(&mut conn, statement).await.unwrap();
    }
}

#[tokio::test]
async fn p4_a_claim_error_unrelated_to_the_message_is_transient() {
    for (what, break_it, mend_it) in CLAIM_FAILS {
        let test = Test::new(1).await;
        run_on(&test.pool, break_it).await;
        assert!(is_transient(&test, "evt-1", what, break_it).await, "{what}");
        assert_eq!(test.effects_of("evt-1").await, 0, "{what}");
        run_on(&test.pool, mend_it).await;
        let outcome = deliver(Form::Once, &test.pool, "evt-1", Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{what}");
        test.assert_pool_is_clean(what).await;
    }
}

#[tokio::test]
async fn p4_a_claim_error_caused_by_the_messages_key_is_permanent() {
    for (what, break_it) in KEY_AT_FAULT {
        let test = Test::new(1).await;
        run_on(&test.pool, break_it).await;
        assert!(!is_transient(&test, "poison", what, break_it).await, "{what}");
        let outcome = deliver(Form::Once, &test.pool, "evt-1", Body::Succeeds).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{what}");
    }
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn runs(#[tx] tx: &mut Conn, message: &str, sql: &str) -> Result<(), Fail> {
    effect(tx, message).await?;
    run(tx, sql).await?;
    Ok(())
}

#[tokio::test]
async fn p4_a_handler_error_caused_by_a_missing_migration_is_transient() {
    let test = Test::new(1).await;
    run_on(&test.pool, AHEAD_SETUP).await;
    for (index, sql) in AHEAD.iter().enumerate() {
        let message = format!("evt-{index}");
        let error = runs(&test.pool, &message, sql).await.expect_err(sql);
        assert!(error.is_transient(), "{sql}: {error:?}");
        assert_eq!(test.effects_of(&message).await, 0, "{sql}");
        test.assert_pool_is_clean(sql).await;
    }
}

#[tokio::test]
async fn p4_a_handler_error_caused_by_the_message_is_permanent() {
    let test = Test::new(1).await;
    run_on(&test.pool, AHEAD_SETUP).await;
    for (index, sql) in MESSAGE_AT_FAULT.iter().enumerate() {
        let message = format!("evt-{index}");
        let error = runs(&test.pool, &message, sql).await.expect_err(sql);
        assert!(!error.is_transient(), "{sql}: {error:?}");
        test.assert_pool_is_clean(sql).await;
    }
}

/// An error that sqlx itself raises: the answer lacks a column.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn reads(#[tx] tx: &mut Conn, message: &str) -> Result<i64, Kept> {
    let row = sqlx::query("SELECT message FROM effects")
        .fetch_optional(&mut *tx)
        .await?;
    effect(tx, message).await?;
    Ok(match row {
        Some(row) => sqlx::Row::try_get(&row, "currency")?,
        None => 0,
    })
}

#[tokio::test]
async fn p4_reading_a_column_that_does_not_exist_yet_is_a_transient_error() {
    let test = Test::new(1).await;
    assert!(reads(&test.pool, "first").await.unwrap().is_processed());
    let error = reads(&test.pool, "second").await.unwrap_err();
    assert!(idem::is_transient(&error), "{error:?}");
}
