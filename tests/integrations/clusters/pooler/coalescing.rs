//! Groups of `coalesce` behind the pooler.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use idem::{Unprepared, idempotent};
use idem_tests::Broker;
use sqlx::PgConnection;

use crate::handlers::Failed;
use crate::setup::Setup;

/// Notes the id of each transaction in which it runs.
#[idempotent(key = "message", consumer = "groups", allow_shared_consumer, coalesce)]
async fn bill(tx: &mut PgConnection, message: i64, transactions: &Mutex<BTreeSet<i64>>) -> Result<(), Failed> {
    let insert = sqlx::query_scalar("INSERT INTO effects VALUES ($1) RETURNING txid_current()").persistent(false);
    let transaction = insert.bind(message).fetch_one(tx).await?;
    transactions.lock().unwrap().insert(transaction);
    Ok(())
}

#[tokio::test]
async fn p2_shared_transactions_behind_a_pooler_apply_each_message_once() {
    const MESSAGES: i64 = 600;
    let setup = Setup::start().await;
    let broker = Broker::new(1, 0..MESSAGES);
    let transactions = Mutex::default();
    let pools = join_all((0..6).map(|_| setup.clients(1))).await;
    // With the default limit, a busy machine would roll groups back, and then pause them for the rest of the test.
    for pool in &pools {
        idem::coalescing::set_turn_limit(pool, Duration::from_mins(1));
    }
    let consumers = pools.iter().cycle().take(48).map(async |pool| {
        while let Some(message) = broker.next().await {
            broker.settle(message, &bill(Unprepared(pool), message, &transactions).await);
        }
    });
    join_all(consumers).await;
    assert_eq!(broker.count().failed, 0);
    let transactions = transactions.into_inner().unwrap().len();
    assert!(transactions < broker.count().processed, "no group has formed");
    setup.assert_once(MESSAGES).await;
    setup.assert_clean().await;
}
