//! An operator works on the table's indexes while consumers run. No message may fail permanently, run twice or get
//! lost.

use std::sync::Arc;

use tokio::sync::Barrier;

use super::contract::*;

const MESSAGES: usize = 400;
const WORKERS: u32 = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p8_index_maintenance_causes_no_permanent_failure_of_a_message() {
    let test = Test::new(WORKERS + 1).await;
    let at_once = Arc::new(Barrier::new(WORKERS as usize));
    let mut workers = Vec::new();
    for _ in 0..WORKERS {
        let pool = test.pool.clone();
        let at_once = Arc::clone(&at_once);
        workers.push(tokio::spawn(async move {
            let mut permanent = Vec::new();
            for number in 0..MESSAGES {
                // Claims of the same message compete while an index is built.
                at_once.wait().await;
                let message = number.to_string();
                let delivered = on_connection(&pool, &message, Body::Succeeds).await;
                permanent.extend(delivered.err().filter(|error| !error.is_transient()));
            }
            permanent
        }));
    }
    while !workers.iter().all(tokio::task::JoinHandle::is_finished) {
        for work in db::INDEX_WORK {
            // The work may end in a deadlock, as a delivery may.
            let mut conn = test.pool.acquire().await.unwrap();
            let _ = run(&mut conn, *work).await;
        }
    }
    for worker in workers {
        let permanent = worker.await.unwrap();
        assert!(permanent.is_empty(), "{permanent:?}");
    }
    for number in 0..MESSAGES {
        let message = number.to_string();
        let again = on_connection(&test.pool, &message, Body::Succeeds).await;
        assert!(again.is_ok(), "{message}: {again:?}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
    test.assert_pool_is_clean("index work").await;
}
