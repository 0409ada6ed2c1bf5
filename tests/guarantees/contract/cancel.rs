//! P5: a delivery is dropped after every possible number of polls, with the answer that it waits for either still to
//! come or already there. What it leaves behind is checked, and the redelivery has the effect once.

use std::time::Duration;

use idem_tests::poll_times;

use super::*;

/// Drops the future after this many polls; returns `true` if it was done before.
pub(crate) async fn is_done_within<F: Future>(polls: usize, answered: bool, future: F) -> bool {
    let mut future = Box::pin(future);
    let done = poll_times(polls, future.as_mut()).await.is_some();
    if answered && !done {
        // The answer arrives, but is not read.
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    done
}

/// Runs `cancel` with increasing numbers of polls until the delivery is done within them.
async fn at_every_await<C>(mut cancel: C)
where
    C: AsyncFnMut(Form, usize, bool, String) -> bool,
{
    for form in FORMS {
        for answered in [false, true] {
            let mut polls = 0;
            loop {
                let message = format!("{form:?} {answered} {polls}");
                if cancel(form, polls, answered, message).await {
                    break;
                }
                polls += 1;
                assert!(polls < 500, "a delivery has an end");
            }
            assert!(polls >= db::WAITS, "cancelled at {polls} places only");
        }
    }
}

#[tokio::test]
async fn p5_a_cancelled_delivery_is_all_or_nothing_and_leaves_the_pool_clean() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let delivery = deliver(form, &test.pool, &message, Body::Succeeds);
        let done = is_done_within(polls, answered, delivery).await;
        test.assert_pool_is_clean(&message).await;
        test.assert_all_or_nothing(&message).await;
        let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        done
    })
    .await;
}

#[tokio::test]
async fn p5_a_cancelled_delivery_with_a_failing_handler_commits_nothing() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let delivery = deliver(form, &test.pool, &message, Body::Fails);
        let done = is_done_within(polls, answered, delivery).await;
        test.assert_pool_is_clean(&message).await;
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        done
    })
    .await;
    assert_eq!(test.claims().await, 0);
}

#[tokio::test]
async fn p5_a_cancelled_duplicate_changes_nothing_and_leaves_the_pool_clean() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let _ = deliver(form, &test.pool, &message, Body::Succeeds).await.unwrap();
        let delivery = deliver(form, &test.pool, &message, Body::Panics);
        let done = is_done_within(polls, answered, delivery).await;
        test.assert_pool_is_clean(&message).await;
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        done
    })
    .await;
}

/// The held connection comes from a pool, and goes back to it.
#[tokio::test]
async fn p5_a_delivery_cancelled_on_the_callers_pooled_connection_leaves_the_pool_clean() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let mut held = test.pool.acquire().await.unwrap();
        let delivery = deliver(form, &mut held, &message, Body::Succeeds);
        let done = is_done_within(polls, answered, delivery).await;
        drop(held);
        test.assert_pool_is_clean(&message).await;
        test.assert_all_or_nothing(&message).await;
        let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        done
    })
    .await;
}

/// The library cannot close the connection. The next delivery on it works, and leaves it clean; on MySQL its owner must
/// close it.
#[tokio::test]
async fn p5_a_redelivery_succeeds_after_a_cancellation_on_a_plain_connection() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let mut held = test.pool.acquire().await.unwrap();
        let delivery = deliver(form, &mut *held, &message, Body::Succeeds);
        let done = is_done_within(polls, answered, delivery).await;
        if db::CANCELLED_IS_UNUSABLE && !done {
            held.close_on_drop();
            drop(held);
            held = test.pool.acquire().await.unwrap();
        }
        let again = deliver(form, &mut *held, &message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        drop(held);
        test.assert_pool_is_clean(&message).await;
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        done
    })
    .await;
}

/// The outer transaction is unchanged, or reports that it is not.
#[tokio::test]
async fn p5_a_cancelled_delivery_never_silently_corrupts_the_outer_transaction() {
    let test = Test::slow(1).await;
    at_every_await(async |form, polls, answered, message| {
        let mut held = test.pool.acquire().await.unwrap();
        let mut outer = sqlx::Connection::begin(&mut *held).await.unwrap();
        effect(&mut outer, &format!("before {message}")).await.unwrap();
        let delivery = deliver(form, &mut outer, &message, Body::Succeeds);
        let done = is_done_within(polls, answered, delivery).await;
        let is_unusable = db::CANCELLED_IS_UNUSABLE && !done;
        if is_unusable || effect(&mut outer, &format!("after {message}")).await.is_err() {
            assert!(!done, "{message}");
            drop(outer);
            if is_unusable {
                held.close_on_drop();
            }
            drop(held);
            test.assert_pool_is_clean(&message).await;
            for part in ["", "before "] {
                let effects = test.effects_of(&format!("{part}{message}")).await;
                assert_eq!(effects, 0, "{part}{message}: all of it is undone");
            }
            assert!(deliver(form, &test.pool, &message, Body::Succeeds).await.is_ok());
            return false;
        }
        assert_eq!(
            test.effects_of(&format!("before {message}")).await,
            0,
            "{message}: still open"
        );
        idem::commit(outer).await.unwrap();
        drop(held);
        test.assert_pool_is_clean(&message).await;
        for part in ["before", "after"] {
            let effects = test.effects_of(&format!("{part} {message}")).await;
            assert_eq!(effects, 1, "{part} {message}");
        }
        test.assert_all_or_nothing(&message).await;
        let again = deliver(form, &test.pool, &message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        done
    })
    .await;
}

/// On PostgreSQL, a delivery that was rolled back leaves the name of its savepoint behind. If a later delivery is
/// dropped half-way, its rollback must not go back to that savepoint, which would undo the deliveries in between.
#[tokio::test]
async fn p5_cancelling_a_delivery_in_an_outer_transaction_does_not_undo_earlier_deliveries() {
    let test = Test::slow(1).await;
    let known = on_connection(&test.pool, "known", Body::Succeeds).await;
    assert!(known.unwrap().is_processed());
    at_every_await(async |form, polls, answered, message| {
        let mut held = test.pool.acquire().await.unwrap();
        let mut outer = sqlx::Connection::begin(&mut *held).await.unwrap();
        let duplicate = deliver(form, &mut outer, "known", Body::Panics).await;
        assert_eq!(duplicate.unwrap(), Outcome::Duplicate, "{message}");
        let other = format!("other {message}");
        let outcome = deliver(form, &mut outer, &other, Body::Succeeds).await;
        assert!(outcome.unwrap().is_processed(), "{message}");
        let delivery = deliver(form, &mut outer, &message, Body::Succeeds);
        let done = is_done_within(polls, answered, delivery).await;
        if db::CANCELLED_IS_UNUSABLE && !done {
            drop(outer);
            held.close_on_drop();
            return false;
        }
        let committed = idem::commit(outer).await;
        assert!(committed.is_ok() || !done, "{message}: {committed:?}");
        drop(held);
        test.assert_pool_is_clean(&message).await;
        let effects = test.effects_of(&other).await;
        assert_eq!(effects, i64::from(committed.is_ok()), "{message}");
        test.assert_all_or_nothing(&message).await;
        done
    })
    .await;
}

/// A `?` between claim and commit, or a panic, cancels no statement, so a worker can keep its connection.
#[tokio::test]
async fn p6_the_callers_connection_stays_usable_after_a_dropped_claim_or_a_panic() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap().detach();
    for form in FORMS {
        let message = format!("{form:?}");
        let Claimed::Fresh(mut claim) = db::claim(&mut conn, "billing", message.as_str()).await.unwrap() else {
            panic!("{message} is new");
        };
        effect(&mut claim, &message).await.unwrap();
        drop(claim);
        let panics = std::panic::AssertUnwindSafe(deliver(form, &mut conn, &message, Body::Panics));
        futures_util::FutureExt::catch_unwind(panics).await.expect_err(&message);
        let again = deliver(form, &mut conn, &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
    effect(&mut conn, "by itself").await.unwrap();
    assert_eq!(test.effects_of("by itself").await, 1);
}
