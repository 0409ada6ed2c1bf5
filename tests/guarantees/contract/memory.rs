//! `Memory` answers what the database would, or leaves it to the database.

use std::time::Duration;

use idem::Memory;

use crate::contract::*;

const LONG: Duration = Duration::from_hours(1);

async fn once<'c>(
    source: impl idem::Source<'c, Database = Db>,
    delivery: Delivery<'_>,
    body: Body,
) -> Result<Outcome<u64>, Fail> {
    delivery.once(source, async |_: &mut Conn| body.end()).await
}

#[tokio::test]
async fn the_memory_cache_detects_a_duplicate_without_the_database() {
    let test = Test::new(1).await;
    let memory = Memory::new(&test.pool, 100, LONG);
    let version = |number| Delivery::of("billing", "aggregate").version(number);
    assert!(once(&mut memory.worker(), version(2), Body::Succeeds).await.is_ok());
    for form in FORMS {
        assert!(
            deliver(form, &memory, &format!("{form:?}"), Body::Succeeds)
                .await
                .is_ok()
        );
    }
    test.pool.close().await;
    for form in FORMS {
        let outcome = deliver(form, &mut memory.worker(), &format!("{form:?}"), Body::Panics).await;
        assert_eq!(outcome.unwrap(), Outcome::Duplicate);
    }
    assert_eq!(once(&memory, version(1), Body::Panics).await.unwrap(), Outcome::Stale);
}

#[tokio::test]
async fn p3_the_memory_cache_remembers_only_committed_messages() {
    let test = Test::new(2).await;
    let memory = Memory::new(&test.pool, 100, LONG);
    let claimed = idem::claim(&memory, "billing", "evt-1").await.unwrap();
    let meanwhile = Delivery::of("billing", "evt-1").in_flight(idem::InFlight::Fail);
    let meanwhile = once(&memory, meanwhile, Body::Panics).await;
    assert!(
        matches!(meanwhile, Err(Fail::Delivery(Error::InFlight(_)))),
        "{meanwhile:?}"
    );
    drop(claimed);
    on_connection(&memory, "evt-1", Body::Fails).await.unwrap_err();
    let unsealed = idem::once(&memory, "billing", "evt-1", async |tx: &mut Conn| {
        run(tx, "ROLLBACK").await
    });
    unsealed.await.unwrap_err();
    let mut outer = idem::begin(&memory).await.unwrap();
    assert!(
        on_connection(&mut outer, "evt-1", Body::Succeeds)
            .await
            .unwrap()
            .is_processed()
    );
    outer.rollback().await;
    assert!(
        on_connection(&memory, "evt-1", Body::Succeeds)
            .await
            .unwrap()
            .is_processed()
    );
    assert_eq!(test.effects_of("evt-1").await, 1);
}

#[tokio::test]
async fn the_memory_cache_forgets_a_message_on_request_or_on_expiry() {
    let test = Test::new(1).await;
    let runs_again = async |memory: &Memory<Db>, message| {
        sqlx::raw_sql(db::FORGET).execute(&test.pool).await.unwrap();
        on_connection(memory, message, Body::Succeeds)
            .await
            .unwrap()
            .is_processed()
    };
    let memory = Memory::new(&test.pool, 100, LONG);
    assert!(runs_again(&memory, "told").await && !runs_again(&memory, "told").await);
    let Claimed::Fresh(claim) = idem::claim(&memory, "billing", "under way").await.unwrap() else {
        panic!("it is new");
    };
    memory.forget();
    claim.commit().await.unwrap();
    assert!(runs_again(&memory, "told").await && runs_again(&memory, "under way").await);

    let short = Memory::new(&test.pool, 100, Duration::from_millis(50));
    assert!(runs_again(&short, "old").await);
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(runs_again(&short, "old").await);
}

#[idempotent(key = "id", consumer = "briefly", retain = "20m", redelivery = "1m")]
async fn briefly(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<()> {
    effect(tx, id).await
}

#[tokio::test]
async fn memory_cache_entries_do_not_outlive_the_retention_window() {
    let test = Test::new(1).await;
    let memory = Memory::new(&test.pool, 100, LONG);
    assert!(briefly(&memory, "evt-1").await.unwrap().is_processed());
    assert_eq!(format!("{memory:?}"), "Memory { messages: 1, life: 1200s, .. }");
}

/// The same random deliveries go to two databases. On one, most go through a memory, and the rest stand for other
/// processes.
#[tokio::test]
async fn p2_random_deliveries_have_the_same_outcomes_with_and_without_the_memory_cache() {
    let with = Test::new(1).await;
    let without = Test::new(1).await;
    let memory = Memory::new(&with.pool, 1000, LONG);
    let mut random = fastrand::Rng::with_seed(1);
    for step in 0..500 {
        let consumer = ["billing", "mail"][random.usize(..2)];
        let round = step / 20;
        let key = (round, random.u8(..2));
        let delivery = match round % 5 {
            0 => Delivery::of(consumer, round).version(random.i64(0..2) + step % 20 / 7),
            1 => Delivery::of(consumer, round).version(random.i64(0..3)).gapless_from(0),
            2 => Delivery::of(consumer, key).fingerprint(random.bool()),
            3 => Delivery::with_business_key(consumer, random.bool().then_some(key), (round, random.u8(..3))),
            _ => Delivery::of(consumer, key),
        };
        let body = if random.u8(..5) == 0 {
            Body::Fails
        } else {
            Body::Succeeds
        };
        let (found, expected) = if round % 5 == 4 && random.bool() {
            let body = async |_: &mut Conn| body.end();
            (
                delivery.clone().replay(&memory, body).await,
                delivery.clone().replay(&without.pool, body).await,
            )
        } else if random.u8(..4) == 0 {
            (
                once(&with.pool, delivery.clone(), body).await,
                once(&without.pool, delivery.clone(), body).await,
            )
        } else {
            (
                once(&memory, delivery.clone(), body).await,
                once(&without.pool, delivery.clone(), body).await,
            )
        };
        assert_eq!(format!("{found:?}"), format!("{expected:?}"), "{step}: {delivery:?}");
    }
}
