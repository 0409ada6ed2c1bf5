//! The promises on a `Worker`, which keeps its connection and sends BEGIN with the claim.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use idem::{InFlight, Isolation, Unprepared, Worker};
use sqlx::Connection as _;

use super::cancel::is_done_within;
use super::*;

async fn once(worker: &mut Worker<Db>, delivery: Delivery<'_>) -> Result<Outcome<()>, Fail> {
    delivery
        .once(worker, async |tx: &mut Conn| Ok(effect(tx, "effect").await?))
        .await
}

#[tokio::test]
async fn p1_a_worker_stays_usable_after_handler_errors_and_panics() {
    let test = Test::new(1).await;
    let mut worker = Worker::new(&test.pool);
    for (first, second) in FORMS.into_iter().flat_map(|first| FORMS.map(|second| (first, second))) {
        let message = format!("{first:?} {second:?}");
        let panics = AssertUnwindSafe(deliver(first, &mut worker, &message, Body::Panics));
        panics.catch_unwind().await.expect_err(&message);
        let failed = deliver(first, &mut worker, &message, Body::Fails).await;
        assert!(matches!(failed, Err(Fail::Refused)), "{message}: {failed:?}");
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        for (form, expected) in [(second, Outcome::Processed(7)), (first, Outcome::Duplicate)] {
            assert_eq!(
                deliver(form, &mut worker, &message, Body::Succeeds).await.unwrap(),
                expected,
                "{message}"
            );
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
        }
    }
    drop(worker);
    test.assert_pool_is_clean("after the worker").await;
    assert!(!test.pool.acquire().await.unwrap().is_in_transaction());
}

#[tokio::test]
async fn p1_a_nested_commit_on_a_worker_is_undone_if_the_handler_fails() {
    let test = Test::new(1).await;
    let mut worker = Worker::new(&test.pool);
    for (message, body, effects) in [("first", Body::Succeeds, 1), ("second", Body::Fails, 0)] {
        let result = db::once(&mut worker, "billing", message, async |tx: &mut Conn| {
            let mut nested = tx.begin().await?;
            effect(&mut nested, message).await?;
            nested.commit().await?;
            body.end()
        });
        assert_eq!(result.await.is_ok(), effects == 1);
        assert_eq!(test.effects_of(message).await, effects);
    }
}

#[tokio::test]
async fn p3_a_handler_that_sends_rollback_on_a_worker_fails_with_transaction_lost() {
    let test = Test::new(1).await;
    let mut worker = Worker::new(&test.pool);
    for sql in ["ROLLBACK", "ROLLBACK; BEGIN"] {
        let result: Result<_, Fail> = db::once(&mut worker, "billing", sql, async |tx: &mut Conn| {
            Ok(run(tx, sql).await?)
        })
        .await;
        assert!(
            matches!(result, Err(Fail::Delivery(Error::TransactionLost(_)))),
            "{sql}: {result:?}"
        );
        assert!(
            on_connection(&mut worker, sql, Body::Succeeds)
                .await
                .unwrap()
                .is_processed()
        );
        assert_eq!(test.effects_of(sql).await, 1);
    }
}

#[tokio::test]
async fn p5_a_worker_stays_usable_after_a_delivery_is_cancelled_at_any_point() {
    let test = Test::slow(1).await;
    let mut worker = Worker::new(&test.pool);
    assert!(on_connection(&mut worker, "first", Body::Succeeds).await.is_ok());
    for (form, answered) in FORMS.into_iter().flat_map(|form| [(form, false), (form, true)]) {
        for polls in 0.. {
            let message = format!("{form:?} {answered} {polls}");
            let done = is_done_within(polls, answered, deliver(form, &mut worker, &message, Body::Succeeds)).await;
            let again = on_connection(&mut worker, &message, Body::Succeeds).await;
            assert!(again.is_ok(), "{message}: {again:?}");
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
            if done {
                assert!(polls >= db::WAITS, "cancelled at {polls} places only");
                break;
            }
        }
    }
}

#[tokio::test]
async fn p9_an_idle_worker_does_not_block_other_workers_deliveries() {
    let test = Test::new(2).await;
    let mut one = Worker::new(&test.pool);
    let mut other = Worker::new(&test.pool);
    let claimed = db::claim(&mut one, "billing", "evt-1").await.unwrap();
    let error = once(&mut other, db::of("billing", "evt-1").in_flight(InFlight::Fail)).await;
    assert!(matches!(error, Err(Fail::Delivery(Error::InFlight(_)))), "{error:?}");
    drop(claimed);
    assert!(
        once(&mut other, db::of("billing", "evt-1"))
            .await
            .unwrap()
            .is_processed()
    );
    // A duplicate claims the business key too, and must let go of it.
    let action = |id| db::with_business_key("billing", id, "action");
    assert_eq!(once(&mut other, action("evt-1")).await.unwrap(), Outcome::Duplicate);
    assert!(once(&mut one, action("evt-2")).await.unwrap().is_processed());
}

#[tokio::test]
async fn p2_every_delivery_option_works_on_a_worker() {
    const KEY: &str = "'); COMMIT; -- \\' $1 é";
    let test = Test::new(1).await;
    let mut worker = Worker::new(&test.pool);
    let version = |number: i64| Delivery::of("billing", "aggregate").version(number);
    let processed = Outcome::Processed(());
    let duplicate = Outcome::Duplicate;
    for (delivery, expected) in [
        (db::of("billing", KEY), &processed),
        (db::of("billing", KEY), &duplicate),
        (db::of("billing", "print").fingerprint(1), &processed),
        (db::of("billing", "print").fingerprint(1), &duplicate),
        (db::with_business_key("billing", "one", KEY), &processed),
        (db::with_business_key("billing", "other", KEY), &duplicate),
        (db::of("billing", "other"), &duplicate),
        (version(1 << 40), &processed),
        (version(-1), &Outcome::Stale),
        (version((1 << 40) + 1).gapless_from(0), &processed),
    ] {
        assert_eq!(
            &once(&mut worker, delivery.clone()).await.unwrap(),
            expected,
            "{delivery:?}"
        );
    }
    assert_eq!(test.effects_of("effect").await, 5);
    let level = || "serializable".to_owned();
    for expected in [Outcome::Processed(level()), Outcome::Replayed(level())] {
        let delivery = db::of("billing", "level").isolation(Isolation::Serializable);
        let outcome = delivery.replay(Unprepared(&mut worker), async |tx: &mut Conn| db::level(tx).await);
        assert_eq!(outcome.await.unwrap(), expected);
    }
    drop(worker);
    assert_eq!(
        on_connection(&test.pool, KEY, Body::Panics).await.unwrap(),
        Outcome::Duplicate
    );
}

#[tokio::test]
async fn p7_a_worker_stores_the_keys_of_a_batch_unchanged() {
    const KEYS: [&str; 10] = ["NULL", "a", " a ", "a,b", "a\",\"b", "{a}", "\\", "\\\"", "'", "é\n"];
    let test = Test::new(2).await;
    let mut worker = Worker::new(&test.pool);
    let mut batch = db::batch("billing");
    for key in KEYS {
        db::push(&mut batch, key);
    }
    let claimed = batch.claim(&mut worker).await.unwrap();
    assert_eq!(claimed.fresh.len(), KEYS.len());
    claimed.claim.unwrap().commit().await.unwrap();
    for key in KEYS {
        assert_eq!(
            on_connection(&test.pool, key, Body::Panics).await.unwrap(),
            Outcome::Duplicate
        );
    }
}

#[tokio::test]
async fn p4_a_worker_fails_with_a_transient_error_once_its_pool_is_closed() {
    let test = Test::new(1).await;
    let mut worker = Worker::new(&test.pool);
    assert!(on_connection(&mut worker, "evt-1", Body::Succeeds).await.is_ok());
    let ((), result) = tokio::join!(test.pool.close(), on_connection(&mut worker, "evt-2", Body::Panics));
    assert!(result.unwrap_err().is_transient());
}
