//! P3: bodies that lose their transaction and return `Ok`. On every source, this is an error, never `Processed`.

use idem::Error;
use idem_tests::poll_times;
use sqlx::Acquire;

use super::*;

/// What a body does to its transaction before it returns `Ok`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Misdeed {
    None,
    /// Drops a nested `begin()` after this many polls.
    CancelsNestedBegin(usize),
    /// Leaks a nested transaction, so that the COMMIT would only release its savepoint.
    ForgetsNested,
    /// Runs this statement.
    Runs(&'static str),
}

/// Returns whether the misdeed was done.
async fn commit_misdeed(tx: &mut Conn, misdeed: Misdeed) -> Result<bool, Fail> {
    match misdeed {
        Misdeed::None => return Ok(false),
        Misdeed::CancelsNestedBegin(polls) => {
            let mut begin = Box::pin(sqlx::Connection::begin(tx));
            if let Some(nested) = poll_times(polls, begin.as_mut()).await {
                nested?.commit().await?;
                return Ok(false);
            }
        }
        Misdeed::ForgetsNested => std::mem::forget(tx.begin().await?),
        Misdeed::Runs(sql) => {
            sqlx::raw_sql(sql).execute(&mut *tx).await?;
        }
    }
    Ok(true)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_connection(#[tx] tx: &mut Conn, message: &str, misdeed: Misdeed, did: &mut bool) -> Result<u64, Fail> {
    effect(tx, message).await?;
    *did = commit_misdeed(tx, misdeed).await?;
    Ok(7)
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_transaction(
    tx: &mut Transaction<'_, Db>,
    message: &str,
    misdeed: Misdeed,
    did: &mut bool,
) -> Result<u64, Fail> {
    effect(tx, message).await?;
    *did = commit_misdeed(tx, misdeed).await?;
    Ok(7)
}

/// Returns the result of the delivery, and whether the misdeed was done.
async fn deliver<'c>(
    form: Form,
    source: impl idem::Source<'c, Database = Db>,
    message: &str,
    misdeed: Misdeed,
) -> (Result<Outcome<u64>, Fail>, bool) {
    let mut did = false;
    let did = &mut did;
    let result = match form {
        Form::Connection => on_connection(source, message, misdeed, did).await,
        Form::Transaction => on_transaction(source, message, misdeed, did).await,
        Form::Once => {
            db::once(source, "billing", message, async |tx: &mut Conn| {
                effect(tx, message).await?;
                *did = commit_misdeed(tx, misdeed).await?;
                Ok(7)
            })
            .await
        }
        Form::Claim => {
            let claim = async {
                match db::claim(source, "billing", message).await? {
                    Claimed::Fresh(mut claim) => {
                        effect(&mut claim, message).await?;
                        *did = commit_misdeed(&mut claim, misdeed).await?;
                        claim.commit().await?;
                        Ok(Outcome::Processed(7))
                    }
                    _ => Ok(Outcome::Duplicate),
                }
            };
            claim.await
        }
    };
    (result, *did)
}

/// From each kind of source, the delivery with the misdeed must fail, with a transient error if a retry may help. Then the message is
/// redelivered.
async fn assert_lost(test: &Test, misdeed: Misdeed, redelivered: Outcome<u64>) {
    for form in FORMS {
        for held in [false, true] {
            // SQLite may be too fast for a future to be dropped half-way.
            let mut attempts = 0..100;
            let (message, result) = loop {
                let attempt = attempts.next().expect("the misdeed is done now and then");
                let message = format!("{form:?} {held} {misdeed:?} {attempt}");
                let (result, did) = if held {
                    let mut conn = test.pool.acquire().await.unwrap();
                    deliver(form, &mut conn, &message, misdeed).await
                } else {
                    deliver(form, &test.pool, &message, misdeed).await
                };
                if did {
                    break (message, result);
                }
            };
            let Err(error) = result else {
                panic!("{message}: {result:?}");
            };
            // A server can find a claim that its body has committed.
            let finds_claim = <db::Db as sqlx::Database>::NAME != "SQLite" && redelivered == Outcome::Duplicate;
            match &error {
                Fail::Delivery(Error::ClaimCommitted { .. }) if finds_claim => {}
                Fail::Delivery(Error::TransactionLost(_)) if !finds_claim => {}
                error => panic!("{message}: {error:?}"),
            }
            assert_eq!(error.is_transient(), !finds_claim, "{message}");
            test.assert_pool_is_clean(&message).await;
            let (again, _) = deliver(form, &test.pool, &message, Misdeed::None).await;
            assert_eq!(again.unwrap(), redelivered, "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
}

#[tokio::test]
async fn p3_a_handler_that_cancels_a_nested_begin_fails_with_transaction_lost() {
    let test = Test::slow(1).await;
    assert_lost(&test, Misdeed::CancelsNestedBegin(1), Outcome::Processed(7)).await;
    // A `begin()` that is polled to completion, or not polled at all, is harmless.
    for polls in [0, 1000] {
        for form in FORMS {
            let message = format!("{form:?} {polls}");
            let misdeed = Misdeed::CancelsNestedBegin(polls);
            let (result, _) = deliver(form, &test.pool, &message, misdeed).await;
            assert_eq!(result.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
}

#[tokio::test]
async fn p3_a_handler_that_leaks_a_nested_transaction_fails_with_transaction_lost() {
    let test = Test::slow(1).await;
    assert_lost(&test, Misdeed::ForgetsNested, Outcome::Processed(7)).await;
}

#[tokio::test]
async fn p3_a_handler_that_sends_rollback_fails_with_transaction_lost() {
    let test = Test::slow(1).await;
    assert_lost(&test, Misdeed::Runs("ROLLBACK"), Outcome::Processed(7)).await;
}

#[tokio::test]
async fn p3_a_handler_that_sends_commit_is_not_reported_as_processed() {
    let test = Test::slow(1).await;
    assert_committed(&test, "COMMIT").await;
}

#[tokio::test]
async fn p3_a_handler_that_replaces_its_transaction_is_not_reported_as_processed() {
    let test = Test::new(1).await;
    assert_lost(&test, Misdeed::Runs("ROLLBACK; BEGIN"), Outcome::Processed(7)).await;
    assert_committed(&test, "COMMIT; BEGIN").await;
}

/// The body's own COMMIT either commits the claim, or is refused and leaves nothing behind.
async fn assert_committed(test: &Test, commit: &'static str) {
    if !db::COMMITS_ARE_REFUSED {
        return assert_lost(test, Misdeed::Runs(commit), Outcome::Duplicate).await;
    }
    for form in FORMS {
        let message = format!("{form:?} {commit}");
        let (result, did) = deliver(form, &test.pool, &message, Misdeed::Runs(commit)).await;
        assert!(!did, "{message}");
        assert!(result.unwrap_err().is_transient(), "{message}");
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        test.assert_pool_is_clean(&message).await;
        let (again, _) = deliver(form, &test.pool, &message, Misdeed::None).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
}

/// Any code in the program may have leaked the transaction. A delivery that joined it would never be committed.
#[tokio::test]
async fn p3_a_delivery_refuses_to_join_a_transaction_leaked_on_a_pooled_connection() {
    let test = Test::new(1).await;
    for form in FORMS {
        for held in [false, true] {
            let message = format!("{form:?} {held}");
            let mut conn = test.pool.acquire().await.unwrap();
            std::mem::forget(sqlx::Connection::begin(&mut *conn).await.unwrap());
            let (result, _) = if held {
                deliver(form, &mut conn, &message, Misdeed::None).await
            } else {
                drop(conn);
                conn = test.fixture.pool(1).await.acquire().await.unwrap();
                deliver(form, &test.pool, &message, Misdeed::None).await
            };
            let error = result.unwrap_err();
            assert!(
                matches!(error, Fail::Delivery(Error::OuterTransaction(_))),
                "{message}: {error:?}"
            );
            assert!(error.is_transient());
            drop(conn);
            test.assert_pool_is_clean(&message).await;
            let (again, _) = deliver(form, &test.pool, &message, Misdeed::None).await;
            assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
}
