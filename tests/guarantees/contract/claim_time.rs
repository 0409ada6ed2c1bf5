//! P12's clock: a claim dates from its statement, however long its transaction has been open.

use std::time::{Duration, Instant};

use super::*;

/// How long the caller's transaction has been open before the claims.
const OPEN: Duration = Duration::from_millis(1500);

/// Makes every kind of claim in a transaction that has been open for a while.
pub(crate) async fn assert_own_time(test: &Test, deliveries: Vec<Delivery<'static>>) {
    let mut outer = test.pool.begin().await.unwrap();
    effect(&mut outer, "outer").await.unwrap();
    tokio::time::sleep(OPEN).await;
    let started = Instant::now();
    for (number, delivery) in deliveries.into_iter().enumerate() {
        let outcome: Result<_, Fail> = delivery.once(&mut outer, async |_: &mut Conn| Ok(())).await;
        assert!(outcome.unwrap().is_processed(), "{number}");
    }
    idem::commit(outer).await.unwrap();
    let oldest = test.number(db::OLDEST).await;
    // SQLite's clock has milliseconds.
    let elapsed = i64::try_from(started.elapsed().as_millis()).unwrap() + 2;
    assert!(oldest <= elapsed, "a claim is {oldest} ms old after {elapsed} ms");
}

#[tokio::test]
async fn p12_a_claim_is_timestamped_at_its_insert_rather_than_at_transaction_start() {
    let test = Test::new(1).await;
    let version = |version| Delivery::of("billing", "version").version(version);
    // The row of this claim is updated later.
    let first = version(1).once(&test.pool, async |_: &mut Conn| Ok::<_, Fail>(()));
    let _ = first.await.unwrap();
    assert_own_time(
        &test,
        vec![
            db::of("billing", "plain"),
            db::of("billing", "fingerprint").fingerprint(1),
            db::with_business_key("billing", "both", "action"),
            Delivery::of("billing", "new version").version(1),
            version(2),
            version(3).gapless_from(1),
        ],
    )
    .await;
}

#[tokio::test]
async fn p12_batch_claims_are_timestamped_at_their_insert_rather_than_at_transaction_start() {
    let test = Test::new(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    effect(&mut outer, "outer").await.unwrap();
    tokio::time::sleep(OPEN).await;
    let started = Instant::now();
    let mut batch = db::batch("billing");
    for id in ["a", "b", "c"] {
        db::push(&mut batch, id);
    }
    let claim = batch.claim(&mut outer).await.unwrap().claim;
    claim.unwrap().commit().await.unwrap();
    idem::commit(outer).await.unwrap();
    let oldest = test.number(db::OLDEST).await;
    let elapsed = i64::try_from(started.elapsed().as_millis()).unwrap() + 2;
    assert!(oldest <= elapsed, "a claim is {oldest} ms old after {elapsed} ms");
}
