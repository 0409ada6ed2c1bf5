//! P9: the time limit of a wait is for the whole delivery, whoever holds the message or the table, and other messages
//! do not count.

use std::sync::Arc;
use std::time::Duration;

use idem::InFlight;
use tokio::sync::Barrier;
use tokio::time::timeout;

use crate::contract::by_hand::Way;
use crate::contract::in_flight::{A_WHILE, start};
use crate::contract::*;
use crate::limits_sent::Watched;

const A_SECOND: InFlight = InFlight::Within(Duration::from_secs(1));

/// Twenty deliveries at once. Each holds the message for most of the limit and then fails, so the others wait for one
/// holder after another. Without a limit for all holders together, the last would wait for nineteen.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p9_the_in_flight_timeout_limits_the_total_wait_across_successive_lock_holders() {
    const HOLDS: Duration = Duration::from_millis(900);
    let test = Test::new(20).await;
    for way in [Way::Once, Way::Claim] {
        let message = format!("{way:?}");
        let together = Arc::new(Barrier::new(20));
        let deliveries = (0..20).map(|_| {
            let pool = test.pool.clone();
            let message = message.clone();
            let together = Arc::clone(&together);
            tokio::spawn(async move {
                let mut conn = pool.acquire().await.unwrap();
                together.wait().await;
                let delivery = db::of("billing", message.as_str()).in_flight(A_SECOND);
                if way == Way::Once {
                    let body = async |tx: &mut Conn| {
                        effect(tx, &message).await?;
                        tokio::time::sleep(HOLDS).await;
                        Err::<u64, _>(Fail::Refused)
                    };
                    delivery.once(&mut conn, body).await
                } else {
                    match delivery.claim(&mut conn).await {
                        Ok(Claimed::Fresh(mut claim)) => {
                            effect(&mut claim, &message).await.unwrap();
                            tokio::time::sleep(HOLDS).await;
                            claim.rollback().await;
                            Err(Fail::Refused)
                        }
                        Ok(_) => Ok(Outcome::Duplicate),
                        Err(error) => Err(error.into()),
                    }
                }
            })
        });
        let deliveries: Vec<_> = deliveries.collect();
        let mut ran = 0;
        let mut in_flight = 0;
        for delivery in deliveries {
            match delivery.await.unwrap() {
                Err(Fail::Refused) => ran += 1,
                // On MySQL, after a rollback all waiting deliveries but one deadlock.
                Err(error) if error.is_transient() => in_flight += 1,
                other => panic!("{message}: {other:?}"),
            }
        }
        // Nobody waits longer than those that ran took together. The slower the machine, the fewer get their turn.
        assert!(ran >= 1 && in_flight >= 10, "{message}: {ran} ran, {in_flight} did not");
        test.assert_pool_is_clean(&message).await;
        let again = deliver(Form::Once, &test.pool, &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
}

/// How a delivery comes to wait for the table.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Lock {
    IsHeld,
    /// A slow body holds the table, as every delivery does. Another session waits to lock it, and blocks later
    /// deliveries.
    IsWaitedFor,
}

/// A delivery waits for a lock on the whole table no longer than for another delivery.
#[tokio::test]
async fn p9_the_in_flight_timeout_also_limits_the_wait_for_a_table_lock() {
    assert_bounded(false).await;
}

#[tokio::test]
async fn p9_the_in_flight_timeout_limits_a_table_lock_wait_in_an_outer_transaction() {
    assert_bounded(true).await;
}

async fn assert_bounded(joins: bool) {
    let test = Test::new(4).await;
    let watched = Watched::new(&test).await;
    for lock in [Lock::IsHeld, Lock::IsWaitedFor] {
        let slow = start(&test.pool, &format!("slow {lock:?} {joins}")).await;
        let slow = if lock == Lock::IsWaitedFor {
            Some(slow)
        } else {
            drop(slow);
            None
        };
        let mut conn = test.pool.acquire().await.unwrap().detach();
        let locking = tokio::spawn(async move {
            run(&mut conn, db::LOCK_TABLE).await.unwrap();
            std::future::pending::<()>().await;
        });
        let locks = match lock {
            Lock::IsHeld => db::LOCKS_HELD,
            Lock::IsWaitedFor => db::LOCKS_WAITED_FOR,
        };
        while test.number(locks).await == 0 {
            tokio::task::yield_now().await;
        }
        for in_flight in [InFlight::Fail, A_SECOND] {
            let message = format!("{lock:?} {joins} {in_flight:?}");
            let delivery = db::of("billing", message.as_str()).in_flight(in_flight);
            let delivery = async {
                if joins {
                    let mut outer = watched.pool.begin().await.unwrap();
                    let result = Way::Once.deliver(&mut outer, delivery, &message, Body::Panics).await;
                    outer.rollback().await.unwrap();
                    result
                } else {
                    let body = Body::Panics;
                    Way::Once.deliver(&watched.pool, delivery, &message, body).await
                }
            };
            let result = timeout(A_WHILE, delivery).await;
            let error = result.expect(&message).unwrap_err();
            assert!(
                matches!(error, Fail::Delivery(Error::InFlight(_))),
                "{message}: {error:?}"
            );
            assert!(error.is_transient(), "{message}");
            let limit: Duration = watched.limits(db::CLAIM_LIMIT).into_iter().sum();
            assert!(limit <= Duration::from_secs(1), "{message}: {limit:?}");
        }
        locking.abort();
        assert!(locking.await.is_err());
        drop(slow);
        for locks in [db::LOCKS_HELD, db::LOCKS_WAITED_FOR] {
            while test.number(locks).await > 0 {
                tokio::task::yield_now().await;
            }
        }
    }
}

/// Batches without a common key, on many connections at once, are never in flight for each other: waiting for something
/// of the table's, such as its growth, is not waiting for a message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p9_concurrent_batches_with_disjoint_keys_never_fail_as_in_flight() {
    const WORKERS: usize = 16;
    const BATCHES: usize = 12;
    let test = Test::new(16).await;
    let workers = (0..WORKERS).map(|worker| {
        let pool = test.pool.clone();
        tokio::spawn(async move {
            for number in 0..BATCHES {
                let mut batch = db::batch("billing").in_flight(InFlight::Fail);
                for message in 0..200 {
                    db::push(&mut batch, format!("{worker} {number} {message}").as_str());
                }
                let claimed = batch.claim(&pool).await?;
                assert_eq!(claimed.fresh.len(), 200);
                claimed.claim.expect("all are fresh").commit().await?;
            }
            Ok::<_, Error>(())
        })
    });
    let workers: Vec<_> = workers.collect();
    for worker in workers {
        worker.await.unwrap().unwrap();
    }
    let expected = WORKERS * BATCHES * 200;
    assert_eq!(usize::try_from(test.claims().await), Ok(expected));
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages",
    in_flight = "3s"
)]
async fn all(#[tx] tx: &mut Conn, messages: Vec<String>) -> Result<(), Fail> {
    for message in messages {
        effect(tx, &message).await?;
    }
    Ok(())
}

/// The limit also holds for a batch whose messages are claimed one by one after the batch as a whole has failed.
#[tokio::test]
async fn p9_the_in_flight_timeout_limits_the_total_wait_of_a_batch() {
    let test = Test::new(2).await;
    let in_flight = match test.number(db::WAITS_A_SECOND).await {
        0 => 100,
        _ => 8,
    };
    let messages: Vec<String> = (0..in_flight + 2).map(|number| format!("{number:03}")).collect();
    let mut batch = db::batch("billing");
    for message in &messages[..in_flight] {
        db::push(&mut batch, message.as_str());
    }
    let held = batch.claim(&test.pool).await.unwrap().claim.unwrap();
    let watched = Watched::new(&test).await;
    let results = idem::batch(messages.clone(), |messages| all(&watched.pool, messages)).await;
    for (index, result) in results.iter().enumerate() {
        match result {
            Ok(Outcome::Processed(())) => assert!(index >= in_flight, "{index}"),
            Err(Fail::Delivery(Error::InFlight(_))) => assert!(index < in_flight, "{index}"),
            other => panic!("{index}: {other:?}"),
        }
    }
    // A quarter of a second for each message would be 25 seconds, and the whole limit for each would be five minutes.
    let limit: Duration = watched.limits(db::CLAIM_LIMIT).into_iter().sum();
    assert!(limit < Duration::from_secs(6), "{limit:?}");
    held.commit().await.unwrap();
}
