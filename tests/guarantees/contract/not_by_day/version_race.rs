//! P2: the versions of one key, shuffled, each three times, and delivered by many workers.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;

use crate::contract::*;

/// Records the applied version. The key's row is locked meanwhile, so the order is right.
async fn log(conn: &mut Conn, version: i64) -> Result<(), sqlx::Error> {
    run(conn, format!("INSERT INTO log (version) VALUES ({version})")).await
}

#[idempotent(key = "order", consumer = "orders", allow_shared_consumer, version = "version")]
async fn latest(#[tx] tx: &mut Conn, order: u8, version: i64) -> Result<(), Fail> {
    Ok(log(tx, version).await?)
}

#[idempotent(
    key = "order",
    consumer = "orders",
    allow_shared_consumer,
    version = "version",
    gapless
)]
async fn in_turn(#[tx] tx: &mut Conn, order: u8, version: i64) -> Result<(), Fail> {
    Ok(log(tx, version).await?)
}

/// Delivers all versions, and repeats failed ones after the others. Returns the applied versions in order, and the
/// errors.
async fn race(gapless: bool) -> (Test, Vec<i64>, Vec<Fail>) {
    const WORKERS: usize = 8;
    let mut test = Test::new(1).await;
    // SQLite does not queue the writers that wait for its lock, so on a busy machine one may outwait any shorter limit.
    let options = test.fixture.options(u32::try_from(WORKERS).unwrap());
    let options = options.after_connect(|conn, _| Box::pin(async { run(conn, db::WAIT_A_DAY).await.map(drop) }));
    test.pool = options.connect(&test.fixture.url).await.unwrap();
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, db::LOG).await.unwrap();
    drop(conn);
    let thrice: Vec<(i64, u8)> = (1..=100)
        .flat_map(|version| (0..3).map(move |copy| (version, copy)))
        .collect();
    // Without gaps, a version that comes early has to come again. If the order were mixed too widely, it would do so
    // again and again.
    let window = if gapless { 3 * 25 } else { thrice.len() };
    let shuffled = thrice.chunks(window).flat_map(|some| idem_tests::shuffled(some, 7));
    let queue: VecDeque<_> = shuffled.collect();
    let queue = Arc::new(Mutex::new(queue));
    let mut workers = JoinSet::new();
    for _ in 0..WORKERS {
        let pool = test.pool.clone();
        let queue = Arc::clone(&queue);
        workers.spawn(async move {
            let mut processed = 0;
            let mut errors = Vec::new();
            loop {
                let next = queue.lock().unwrap().pop_front();
                let Some((version, copy)) = next else {
                    return (processed, errors);
                };
                let result = if gapless {
                    in_turn(&pool, 1, version).await
                } else {
                    latest(&pool, 1, version).await
                };
                match result {
                    Ok(outcome) => processed += usize::from(outcome.is_processed()),
                    Err(error) => {
                        assert!(error.is_transient(), "{error:?}");
                        errors.push(error);
                        queue.lock().unwrap().push_back((version, copy));
                    }
                }
            }
        });
    }
    let mut processed = 0;
    let mut errors = Vec::new();
    while let Some(worker) = workers.join_next().await {
        let (of_worker, errors_of_worker) = worker.unwrap();
        processed += of_worker;
        errors.extend(errors_of_worker);
    }
    let applied: Vec<i64> = sqlx::query_scalar("SELECT version FROM log ORDER BY id")
        .fetch_all(&test.pool)
        .await
        .unwrap();
    assert_eq!(applied.len(), processed, "what was processed is applied");
    assert_eq!(test.claims().await, 1);
    (test, applied, errors)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_versions_delivered_in_random_order_end_at_the_highest_version() {
    let (test, applied, errors) = race(false).await;
    assert!(errors.is_empty(), "{errors:?}");
    let is_rising = applied.windows(2).all(|pair| pair[0] < pair[1]);
    assert!(is_rising, "{applied:?}");
    assert_eq!(applied.last(), Some(&100));
    assert_eq!(test.version_of("1").await, 100);
    test.assert_pool_is_clean("raced").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p2_gapless_versions_delivered_in_random_order_are_all_applied_in_order() {
    let (test, applied, errors) = race(true).await;
    assert!(applied.iter().copied().eq(1..=100), "{applied:?}");
    for error in errors {
        let Fail::Delivery(Error::OutOfTurn { version, applied, .. }) = error else {
            panic!("{error:?}");
        };
        // A version that may follow is never refused, however soon after the previous one it comes.
        assert_ne!(applied, Some(version - 1));
    }
    assert_eq!(test.version_of("1").await, 100);
    test.assert_pool_is_clean("raced").await;
}
