//! Deliveries that join the caller's transaction.

use idem::Error;
use sqlx::Acquire;

use super::*;

#[tokio::test]
async fn p1_a_delivery_in_an_outer_transaction_commits_with_that_transaction() {
    let test = Test::new(2).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = test.pool.begin().await.unwrap();
        effect(&mut outer, &format!("outer {message}")).await.unwrap();
        let outcome = deliver(form, &mut outer, &message, Body::Succeeds).await.unwrap();
        assert_eq!(outcome, Outcome::Processed(7));
        let outcome = deliver(form, &mut outer, &message, Body::Panics).await.unwrap();
        assert_eq!(outcome, Outcome::Duplicate, "it was done in this transaction");
        assert_eq!(test.effects_of(&message).await, 0, "not committed yet");
        idem::commit(outer).await.unwrap();
        assert_eq!(test.effects_of(&message).await, 1);
        assert_eq!(test.effects_of(&format!("outer {message}")).await, 1);
        let outcome = deliver(form, &test.pool, &message, Body::Panics).await.unwrap();
        assert_eq!(outcome, Outcome::Duplicate);
    }
    test.assert_pool_is_clean("joined").await;
}

#[tokio::test]
async fn p1_rolling_back_the_outer_transaction_undoes_the_claim() {
    let test = Test::new(2).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = test.pool.begin().await.unwrap();
        assert!(
            deliver(form, &mut outer, &message, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        outer.rollback().await.unwrap();
        assert_eq!(test.effects_of(&message).await, 0);
        assert!(
            deliver(form, &test.pool, &message, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        assert_eq!(test.effects_of(&message).await, 1);
    }
}

#[tokio::test]
async fn p1_a_failing_handler_in_an_outer_transaction_undoes_only_its_own_writes() {
    let test = Test::new(2).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = test.pool.begin().await.unwrap();
        effect(&mut outer, &format!("before {message}")).await.unwrap();
        let failed = deliver(form, &mut outer, &message, Body::Fails).await;
        assert!(matches!(failed, Err(Fail::Refused)), "{failed:?}");
        let other = format!("other {message}");
        assert!(
            deliver(form, &mut outer, &other, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        effect(&mut outer, &format!("after {message}")).await.unwrap();
        outer.commit().await.unwrap();
        for (what, expected) in [("before ", 1), ("", 0), ("other ", 1), ("after ", 1)] {
            let effects = test.effects_of(&format!("{what}{message}")).await;
            assert_eq!(effects, expected, "{what}{message}");
        }
    }
    test.assert_pool_is_clean("failed").await;
}

/// The handler uses its own savepoint for statements that may fail.
#[idempotent(key = "message", consumer = "savepoints")]
async fn with_savepoints(tx: &mut Transaction<'_, Db>, message: &str) -> Result<u64, Fail> {
    let mut kept = tx.begin().await?;
    effect(&mut kept, message).await?;
    kept.commit().await?;
    let mut undone = tx.begin().await?;
    effect(&mut undone, message).await?;
    undone.rollback().await?;
    let mut dropped = tx.begin().await?;
    effect(&mut dropped, message).await?;
    drop(dropped);
    let mut failed = tx.begin().await?;
    assert!(
        sqlx::raw_sql("INSERT INTO nowhere VALUES (1)")
            .execute(&mut *failed)
            .await
            .is_err()
    );
    drop(failed);
    Ok(9)
}

#[tokio::test]
async fn p11_a_handler_can_use_savepoints_with_or_without_an_outer_transaction() {
    let test = Test::new(2).await;
    assert_eq!(
        with_savepoints(&test.pool, "evt-1").await.unwrap(),
        Outcome::Processed(9)
    );
    assert_eq!(test.effects_of("evt-1").await, 1);
    let mut outer = test.pool.begin().await.unwrap();
    assert_eq!(
        with_savepoints(&mut outer, "evt-2").await.unwrap(),
        Outcome::Processed(9)
    );
    idem::commit(outer).await.unwrap();
    assert_eq!(test.effects_of("evt-2").await, 1);
    test.assert_pool_is_clean("savepoints").await;
}

/// One handler calls another within its transaction.
#[idempotent(key = "message", consumer = "outer", allow_shared_consumer)]
async fn calls_another(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    let mut savepoint = tx.begin().await?;
    let inner = on_connection(&mut savepoint, message, Body::Succeeds).await?;
    savepoint.commit().await?;
    assert_eq!(on_transaction(tx, message, Body::Panics).await?, Outcome::Duplicate);
    body.end().map(|value| value + inner.value().unwrap_or_default())
}

#[tokio::test]
async fn p1_a_nested_handler_commits_or_rolls_back_with_its_caller() {
    let test = Test::new(1).await;
    assert!(calls_another(&test.pool, "evt-1", Body::Fails).await.is_err());
    assert_eq!(test.claims().await, 0);
    let outcome = calls_another(&test.pool, "evt-1", Body::Succeeds).await.unwrap();
    assert_eq!(outcome, Outcome::Processed(14));
    assert_eq!(test.claims().await, 2);
    assert_eq!(test.effects_of("evt-1").await, 1);
    test.assert_pool_is_clean("nested").await;
}

#[idempotent(key = "message", consumer = "outermost")]
async fn calls_one_that_calls_another(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    for (inner, fails) in [("a", Body::Fails), ("b", Body::Succeeds)] {
        let called = calls_another(&mut *tx, &format!("{message} {inner}"), fails).await;
        assert_eq!(called.is_err(), matches!(fails, Body::Fails), "{called:?}");
    }
    body.end()
}

#[tokio::test]
async fn p1_nested_handlers_in_an_outer_transaction_keep_only_the_calls_that_succeeded() {
    let test = Test::new(1).await;
    for body in [Body::Fails, Body::Succeeds] {
        let is_kept = matches!(body, Body::Succeeds);
        let mut outer = test.pool.begin().await.unwrap();
        effect(&mut outer, "outside").await.unwrap();
        let called = calls_another(&mut outer, "evt-1", body).await;
        assert_eq!(called.is_ok(), is_kept, "{called:?}");
        let called = calls_one_that_calls_another(&mut outer, "evt-2", body).await;
        assert_eq!(called.is_ok(), is_kept, "{called:?}");
        idem::commit(outer).await.unwrap();
        let called = calls_one_that_calls_another(&test.pool, "evt-3", body).await;
        assert_eq!(called.is_ok(), is_kept, "{called:?}");
        for message in ["evt-1", "evt-2 b", "evt-3 b"] {
            assert_eq!(test.effects_of(message).await, i64::from(is_kept), "{message}");
        }
        for message in ["evt-2 a", "evt-3 a"] {
            assert_eq!(test.effects_of(message).await, 0, "{message}");
        }
    }
    assert_eq!(test.effects_of("outside").await, 2);
    assert_eq!(test.claims().await, 8);
    test.assert_pool_is_clean("nested").await;
}

/// The caller's transaction was rolled back because a nested `begin()` was dropped half-way, which its owner cannot
/// see.
#[tokio::test]
async fn p3_a_silently_rolled_back_outer_transaction_refuses_deliveries_and_commit() {
    let test = Test::slow(1).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = test.pool.begin().await.unwrap();
        effect(&mut outer, &message).await.unwrap();
        // SQLite may be too fast for a future to be dropped half-way.
        while let Some(nested) = idem_tests::cancelled_after(1, outer.begin()).await {
            nested.unwrap().commit().await.unwrap();
        }
        // SQLite rolls back on another thread.
        sqlx::Connection::ping(&mut *outer).await.unwrap();
        let error = deliver(form, &mut outer, &message, Body::Succeeds).await.unwrap_err();
        assert!(
            matches!(error, Fail::Delivery(Error::OuterTransaction(_))),
            "{form:?}: {error:?}"
        );
        let error = idem::commit(outer).await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error:?}");
        assert!(error.is_transient());
        assert_eq!(test.effects_of(&message).await, 0);
    }
    test.assert_pool_is_clean("lost").await;
}
