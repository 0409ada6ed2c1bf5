//! The round trips of a delivery: an argument costs only those who use it, and only what it needs.

use std::time::Duration;

use idem::{InFlight, Isolation, Unprepared};
use idem_tests::Proxy;
use sqlx::Connection as _;
use sqlx::pool::PoolConnection;

use super::contract::batch::{TOGETHER, batch_of};
use super::contract::*;

/// A connection whose requests are counted.
struct Counted {
    test: Test,
    proxy: Proxy,
    conn: PoolConnection<Db>,
}

impl Counted {
    async fn new() -> Self {
        let test = Test::new(1).await;
        // On MySQL, the first claim in a database also asks the server about Group Replication.
        in_flight::start(&test.pool, "first").await.rollback().await;
        let url = test.fixture.url.clone();
        let proxy = Proxy::start(db::WIRE.unwrap(), &url, Duration::ZERO).await;
        let options = test.fixture.options(1).test_before_acquire(false);
        let pool = options.connect(&proxy.url(&url)).await.unwrap();
        let conn = pool.acquire().await.unwrap();
        let _ = proxy.take();
        Self { test, proxy, conn }
    }

    /// The round trips since the last call, including those deferred to the connection's next use: a statement may be
    /// queued.
    async fn round_trips(&mut self) -> usize {
        const PING: usize = 1;
        self.conn.ping().await.unwrap();
        self.proxy.take().0 - PING
    }

    /// The round trips of a delivery, and its outcome. The statements are already prepared.
    async fn once(&mut self, delivery: Delivery<'_>, body: Body) -> (usize, Outcome<()>) {
        let _ = self.round_trips().await;
        let outcome: Result<_, Fail> = delivery
            .once(&mut self.conn, async |tx: &mut Conn| {
                effect(tx, "effect").await?;
                body.end().map(drop)
            })
            .await;
        (self.round_trips().await, outcome.unwrap())
    }

    async fn replay(&mut self, delivery: Delivery<'_>) -> (usize, Outcome<()>) {
        let _ = self.round_trips().await;
        let outcome: Result<_, Fail> = delivery
            .replay(&mut self.conn, async |tx: &mut Conn| Ok(effect(tx, "effect").await?))
            .await;
        (self.round_trips().await, outcome.unwrap())
    }
}

/// BEGIN, claim, body, seal and COMMIT. On MySQL, the seal commits, and the last one only resets sqlx's depth.
const PLAIN: usize = 5;
/// BEGIN, claim, ROLLBACK.
const DUPLICATE: usize = 3;
/// A claim is one statement, even in the table by days. If a message's keys are in both tables, it is two.
const MORE: usize = db::STATEMENTS - 1;
const BOTH: usize = db::STATEMENTS_BOTH - 1;

/// Delivers a message twice, after others that prepare the statements. Returns the round trips beyond those without the
/// argument.
async fn beyond(make: impl Fn(&'static str) -> Delivery<'static>) -> (usize, usize) {
    let mut counted = Counted::new().await;
    for _ in 0..2 {
        let _ = counted.once(make("warm"), Body::Succeeds).await;
    }
    let (fresh, outcome) = counted.once(make("evt-1"), Body::Succeeds).await;
    assert_eq!(outcome, Outcome::Processed(()));
    let (duplicate, outcome) = counted.once(make("evt-1"), Body::Panics).await;
    assert_eq!(outcome, Outcome::Duplicate);
    (fresh - PLAIN, duplicate - DUPLICATE)
}

#[tokio::test]
async fn each_delivery_option_adds_the_expected_number_of_round_trips() {
    let plain = |id| db::of("billing", id);
    assert_eq!(beyond(plain).await, (MORE, MORE));
    let business = beyond(|id| db::with_business_key("billing", id, id)).await;
    assert_eq!(business, (BOTH, BOTH + db::MET), "a business key");
    let no_id = |id| db::with_business_key("billing", None::<&str>, id);
    assert_eq!(beyond(no_id).await, (0, 0), "a business key alone");
    let of_many = |id| Delivery::of("billing", id).version(1);
    let version = beyond(of_many).await;
    assert_eq!(version, (0, 1), "a version, which a duplicate looks up");
    let gapless = beyond(|id| of_many(id).gapless_from(1)).await;
    assert_eq!(gapless, (0, 1), "versions without gaps");
    let fingerprint = beyond(|id| plain(id).fingerprint(1)).await;
    assert_eq!(
        fingerprint,
        (MORE, MORE + db::STATEMENTS + db::MET),
        "a fingerprint, which a duplicate looks up in each table"
    );
    for in_flight in [InFlight::Fail, InFlight::Within(Duration::from_secs(2))] {
        let bounded = beyond(|id| plain(id).in_flight(in_flight)).await;
        assert_eq!(bounded, (MORE, MORE), "{in_flight:?}");
    }
    let isolation = beyond(|id| plain(id).isolation(Isolation::Serializable)).await;
    assert_eq!(isolation, (MORE, MORE), "a level");
}

#[tokio::test]
async fn a_delivery_on_a_worker_adds_only_two_round_trips_to_the_handlers_queries() {
    let Counted { test, proxy, conn } = Counted::new().await;
    conn.close().await.unwrap();
    // Without this, a worker on a busy machine might take itself for idle, and test its connection.
    let options = test.fixture.options(1).test_before_acquire(false);
    let mut worker = idem::Worker::new(&options.connect(&proxy.url(&test.fixture.url)).await.unwrap());
    assert!(on_connection(&mut worker, "warm", Body::Succeeds).await.is_ok());
    let _ = proxy.take();
    // On MySQL, the packet that finds a duplicate also ends the transaction.
    let duplicate = if db::WIRE == Some(idem_tests::Wire::MySql) {
        1
    } else {
        2
    };
    for form in [Form::Connection, Form::Once, Form::Claim] {
        for (expected, trips) in [(Outcome::Processed(7), 3), (Outcome::Duplicate, duplicate)] {
            let outcome = deliver(form, &mut worker, &format!("{form:?}"), Body::Succeeds).await;
            let (counted, statements) = proxy.take();
            assert_eq!((outcome.unwrap(), counted), (expected, trips + MORE), "{statements:?}");
            let is_postgres = db::WIRE == Some(idem_tests::Wire::Postgres);
            assert_eq!(
                statements[0].starts_with("BEGIN; ") && statements[0].contains("; EXECUTE "),
                is_postgres,
                "{statements:?}"
            );
        }
    }
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, retries = 3)]
async fn with_retries(#[tx] tx: &mut Conn, message: &str) -> Result<(), Fail> {
    Ok(effect(tx, message).await?)
}

#[tokio::test]
async fn the_retries_option_adds_no_round_trip_without_a_conflict() {
    let mut counted = Counted::new().await;
    let mut round_trips = Vec::new();
    for message in ["warm", "warm", "evt-1", "evt-1"] {
        let _ = counted.round_trips().await;
        let outcome = with_retries(&mut counted.conn, message).await;
        assert!(outcome.is_ok(), "{outcome:?}");
        round_trips.push(counted.round_trips().await);
    }
    assert_eq!(round_trips[2..], [PLAIN + MORE, DUPLICATE + MORE]);
}

#[tokio::test]
async fn storing_or_reading_a_replay_value_costs_one_more_statement() {
    for business_key in [false, true] {
        let mut counted = Counted::new().await;
        let make = |id| {
            if business_key {
                db::with_business_key("billing", id, id)
            } else {
                db::of("billing", id)
            }
        };
        for _ in 0..2 {
            let _ = counted.replay(make("warm")).await;
        }
        let (fresh, outcome) = counted.replay(make("evt-1")).await;
        assert_eq!(outcome, Outcome::Processed(()));
        let (claim, rows) = if business_key {
            (db::STATEMENTS_BOTH, db::STORES_BOTH)
        } else {
            (db::STATEMENTS, db::STORES)
        };
        assert_eq!(fresh, PLAIN - 1 + claim + rows, "to store the value");
        let (duplicate, outcome) = counted.replay(make("evt-1")).await;
        assert_eq!(outcome, Outcome::Replayed(()));
        let met = if business_key { db::MET } else { 0 };
        let reads = claim + met;
        assert_eq!(duplicate, DUPLICATE - 1 + claim + reads, "to read it");
    }
}

/// The statements on a connection that has none prepared.
#[tokio::test]
async fn a_delivery_without_options_sends_one_claim_statement() {
    for form in FORMS {
        for business_key in [false, true] {
            let mut counted = Counted::new().await;
            if business_key {
                let delivery = db::with_business_key("billing", "evt-1", "action");
                let done = delivery.once(&mut counted.conn, async |tx: &mut Conn| {
                    effect(tx, "effect").await.map_err(Fail::from)
                });
                assert!(done.await.unwrap().is_processed());
            } else {
                let done = deliver(form, &mut counted.conn, "evt-1", Body::Succeeds).await;
                assert!(done.unwrap().is_processed());
            }
            let (_, statements) = counted.proxy.take();
            let of = |text: &str| statements.iter().filter(|sql| sql.contains(text)).count();
            let claims = if business_key {
                db::STATEMENTS_BOTH
            } else {
                db::STATEMENTS
            };
            assert_eq!(of("INTO processed_messages"), claims, "{statements:?}");
            assert!(statements[0].starts_with(db::BEGIN_SENT), "{form:?}");
            let is_plain = statements[1].replace("\n  ", " ").contains(db::CLAIM);
            assert_eq!(is_plain, !business_key, "the claim is the first: {statements:?}");
            assert!(statements[1 + claims].contains("INSERT INTO effects"), "{statements:?}");
            assert!(counted.test.claims().await > 0);
        }
    }
}

/// No statement is kept prepared here, so each size is prepared separately.
#[tokio::test]
async fn a_batch_of_a_hundred_messages_takes_as_many_round_trips_as_a_batch_of_one() {
    for together in TOGETHER {
        let mut counted = Counted::new().await;
        let mut costs = Vec::new();
        for size in [1, 2, 100] {
            let all: Vec<_> = (0..size).map(|number| format!("{size} {number}")).collect();
            let some: Vec<_> = all
                .iter()
                .map(|name| format!("{name} more"))
                .chain(all.clone())
                .collect();
            let mut costs_of_size = Vec::new();
            for (messages, fresh, body) in [
                (all.clone(), size, Body::Succeeds),
                (all, 0, Body::Panics),
                (some, size, Body::Succeeds),
            ] {
                let _ = counted.round_trips().await;
                let source = Unprepared(&mut counted.conn);
                let outcome = together.deliver(source, messages, body).await.unwrap();
                assert_eq!(outcome.fresh.len(), fresh, "{together:?} {size}");
                counted.conn.ping().await.unwrap();
                let (round_trips, statements) = counted.proxy.take();
                costs_of_size.push((round_trips, statements.len()));
            }
            costs.push(costs_of_size);
        }
        assert_eq!(costs[0], costs[1], "{together:?}");
        assert_eq!(costs[0], costs[2], "{together:?}");
        let none = together.deliver(&mut counted.conn, batch_of([]), Body::Panics);
        assert!(none.await.unwrap().fresh.is_empty());
        assert_eq!(counted.proxy.take().0, 0, "an empty one costs nothing");
    }
}
