//! What it costs that a consumer appears twice in a program.

use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use idem::{Error, idempotent};
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::{PgConnection, Postgres};

#[idempotent(key = "id", consumer = "appears-once", retain = "forever")]
async fn only(_: &mut PgConnection, id: u32) -> anyhow::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "appears-twice", retain = "forever")]
async fn called(_: &mut PgConnection, id: u32) -> anyhow::Result<()> {
    Ok(())
}

#[allow(dead_code, reason = "the program only contains it")]
#[idempotent(key = "id", consumer = "appears-twice", retain = "forever")]
async fn never_called(_: &mut PgConnection, id: u32) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn a_handler_costs_no_round_trip_more_after_its_first_call_while_the_other_one_with_its_consumer_is_not_called() {
    let fixture = Fixture::<Postgres>::new().await;
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    let pool = fixture.options(1).connect(&proxy.url(&fixture.url)).await.unwrap();
    idem::migrate(&pool).await.unwrap();
    let mut conn = pool.acquire().await.unwrap();
    assert!(only(&mut conn, 0).await.unwrap().is_processed());
    assert!(called(&mut conn, 0).await.unwrap().is_processed());

    let _ = proxy.take();
    assert!(only(&mut conn, 1).await.unwrap().is_processed());
    let (expected, _) = proxy.take();
    assert!(called(&mut conn, 1).await.unwrap().is_processed());
    assert_eq!(proxy.take().0, expected);
}

#[idempotent(key = "id", consumer = "in-one-lane", retain = "forever", coalesce = "id / 100")]
async fn in_lane(_: &mut PgConnection, id: u32, applied: &Mutex<Vec<u32>>) -> anyhow::Result<()> {
    // The first call is slow, so that the others would overtake it.
    if id == 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    applied.lock().unwrap().push(id);
    Ok(())
}

#[idempotent(key = "id", consumer = "in-one-lane", retain = "forever")]
async fn elsewhere(_: &mut PgConnection, id: u32) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn the_calls_of_a_lane_keep_their_order_before_and_after_the_other_handler_is_called() {
    for id in 1000..1002 {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(10).await;
        idem::migrate(&pool).await.unwrap();
        let applied = Mutex::default();
        for result in join_all((0..20).map(|id| in_lane(&pool, id, &applied))).await {
            assert!(result.unwrap().is_processed());
        }
        assert_eq!(applied.into_inner().unwrap(), (0..20).collect::<Vec<_>>());
        assert!(elsewhere(&pool, id).await.unwrap().is_processed());
    }
}

#[idempotent(key = "id", consumer = "on-two-pools", retain = "forever")]
async fn early_on_pool(_: &mut PgConnection, id: u32) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "on-two-pools", retain = "forever")]
async fn late_on_pool(_: &mut PgConnection, id: u32) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "on-held-connections", retain = "forever")]
async fn early_on_connection(_: &mut PgConnection, id: u32) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "on-held-connections", retain = "forever")]
async fn late_on_connection(_: &mut PgConnection, id: u32) -> Result<(), Error> {
    Ok(())
}

#[tokio::test]
async fn p18_a_handler_that_is_never_called_again_still_counts_as_the_rival_of_a_later_one() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    assert!(early_on_pool(&pool, 1).await.unwrap().is_processed());
    let result = late_on_pool(&fixture.pool(1).await, 1).await;
    assert!(matches!(result, Err(Error::SharedConsumer { .. })), "{result:?}");

    let mut conn = pool.acquire().await.unwrap();
    assert!(early_on_connection(&mut conn, 1).await.unwrap().is_processed());
    let result = late_on_connection(&mut conn, 1).await;
    assert!(matches!(result, Err(Error::SharedConsumer { .. })), "{result:?}");
}
