//! A body that runs again gets an effect's result as the provider returned it.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use idem::effects::Provider;
use idem::idempotent;
use idem_tests::consuming::database;
use sqlx::{Executor as _, PgConnection};

const FEE: i64 = 5;

async fn charge() -> std::io::Result<i64> {
    tokio::task::yield_now().await;
    Ok(100)
}

/// Fails for odd ids, which makes the other members of their group run again.
#[idempotent(key = "id", consumer = "fees-in-groups", retain = "forever", coalesce)]
async fn add_fee_in_group(
    tx: &mut PgConnection,
    id: usize,
    totals: &Mutex<Vec<i64>>,
    #[effect(via = "Provider::once()", call = "charge()")] mut cents: i64,
) -> sqlx::Result<()> {
    cents += FEE;
    totals.lock().unwrap().push(cents);
    let statement = if id.is_multiple_of(2) {
        "SELECT 1"
    } else {
        "SELECT 1 / 0"
    };
    tx.execute(statement).await?;
    Ok(())
}

/// Loses a conflict in its first run.
#[idempotent(key = "id", consumer = "fees-with-retries", retain = "forever", retries = 3)]
async fn add_fee_with_retries(
    tx: &mut PgConnection,
    id: usize,
    totals: &Mutex<Vec<i64>>,
    #[effect(via = "Provider::once()", call = "charge()")] mut cents: i64,
) -> sqlx::Result<()> {
    cents += FEE;
    totals.lock().unwrap().push(cents);
    let is_first_run = totals.lock().unwrap().len() == 1;
    if is_first_run {
        tx.execute("DO $$ BEGIN RAISE serialization_failure; END $$").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_body_that_reruns_after_its_group_failed_gets_a_mut_effect_result_unchanged() {
    const MESSAGES: usize = 20;
    idem::effects::set_namespace("coalescing");
    let (fixture, _) = database().await;
    // With one connection, the calls have to wait for each other, and so form groups.
    let pool = fixture.pool(1).await;
    idem::coalescing::set_turn_limit(&pool, Duration::from_mins(1));
    let totals = Mutex::default();

    let results = join_all((0..MESSAGES).map(|id| add_fee_in_group(&pool, id, &totals))).await;

    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), MESSAGES / 2);
    let totals = totals.into_inner().unwrap();
    assert!(totals.len() > MESSAGES, "no body ran again");
    assert!(totals.iter().all(|total| *total == 105), "{totals:?}");
}

#[tokio::test]
async fn a_body_that_is_retried_after_a_conflict_gets_a_mut_effect_result_unchanged() {
    idem::effects::set_namespace("coalescing");
    let (_fixture, pool) = database().await;
    let totals = Mutex::default();

    let outcome = add_fee_with_retries(&pool, 0, &totals).await.unwrap();

    assert!(outcome.is_processed());
    assert_eq!(totals.into_inner().unwrap(), [105, 105]);
}
