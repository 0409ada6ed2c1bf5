//! P9: what a delivery does while another one of its message is in flight.

use std::time::{Duration, Instant};

use idem::InFlight;
use tokio::time::timeout;

use super::by_hand::{WAYS, Way};
use super::*;

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
async fn fails(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    effect(tx, message).await?;
    body.end()
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, in_flight = "300ms")]
async fn waits_a_little(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    effect(tx, message).await?;
    body.end()
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, in_flight = "1h")]
async fn waits_long(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    effect(tx, message).await?;
    body.end()
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, in_flight = "wait")]
async fn waits(#[tx] tx: &mut Conn, message: &str, body: Body) -> Result<u64, Fail> {
    effect(tx, message).await?;
    body.end()
}

const A_LITTLE: InFlight = InFlight::Within(Duration::from_millis(300));
const LONG: InFlight = InFlight::Within(Duration::from_hours(1));

/// The bound for a delivery that has to succeed. `Within` also limits the claim's own work, which a busy machine may
/// delay, whereas `Fail` only limits waits for locks.
fn unhurried(in_flight: InFlight) -> InFlight {
    if in_flight == A_LITTLE { LONG } else { in_flight }
}

/// A limit for waits that would never end.
pub(crate) const A_WHILE: Duration = Duration::from_mins(2);

/// A test whose sessions wait for a day, so that only a delivery's own bound ends a wait.
pub(crate) async fn patient() -> Test {
    let mut test = Test::new(2).await;
    let options = test.fixture.options(2);
    let options = options.after_connect(|conn, _| Box::pin(async { run(conn, db::WAIT_A_DAY).await.map(drop) }));
    test.pool = options.connect(&test.fixture.url).await.unwrap();
    test
}

pub(crate) async fn deliver<'c>(
    way: Way,
    in_flight: InFlight,
    source: impl idem::Source<'c, Database = Db>,
    message: &str,
    body: Body,
) -> Result<Outcome<u64>, Fail> {
    if way != Way::Attribute {
        let delivery = db::of("billing", message).in_flight(in_flight);
        return way.deliver(source, delivery, message, body).await;
    }
    match in_flight {
        InFlight::Fail => fails(source, message, body).await,
        InFlight::Wait => waits(source, message, body).await,
        A_LITTLE => waits_a_little(source, message, body).await,
        InFlight::Within(_) => waits_long(source, message, body).await,
    }
}

#[track_caller]
fn assert_in_flight(result: Result<Outcome<u64>, Fail>, what: &str) {
    let error = result.unwrap_err();
    assert!(matches!(error, Fail::Delivery(Error::InFlight(_))), "{what}: {error:?}");
    assert!(error.is_transient(), "{what}");
}

/// Begins the delivery that is in flight.
pub(crate) async fn start<'p>(pool: &'p Pool<Db>, message: &str) -> idem::delivery::Claim<'p, Db> {
    match db::claim(pool, "billing", message).await.unwrap() {
        Claimed::Fresh(claim) => claim,
        _ => panic!("{message} is new"),
    }
}

#[tokio::test]
async fn p9_a_concurrent_duplicate_fails_as_in_flight_when_its_timeout_expires() {
    let test = patient().await;
    for way in WAYS {
        for (in_flight, least) in [(InFlight::Fail, 0), (A_LITTLE, 290)] {
            let message = format!("{way:?} {in_flight:?}");
            let first = start(&test.pool, &message).await;
            let start = Instant::now();
            let delivery = deliver(way, in_flight, &test.pool, &message, Body::Panics);
            let result = timeout(A_WHILE, delivery).await;
            assert_in_flight(result.expect("it is bounded"), &message);
            assert!(start.elapsed() >= Duration::from_millis(least), "{message}");
            first.rollback().await;
            for expected in [Outcome::Processed(7), Outcome::Duplicate] {
                let outcome = deliver(way, unhurried(in_flight), &test.pool, &message, Body::Succeeds).await;
                assert_eq!(outcome.unwrap(), expected, "{message}");
            }
            assert_eq!(test.effects_of(&message).await, 1, "{message}");
            test.assert_pool_is_clean(&message).await;
        }
    }
}

/// The other delivery ends before the time limit.
#[tokio::test]
async fn p9_a_second_delivery_waits_until_the_first_commits_or_rolls_back() {
    let test = patient().await;
    for way in WAYS {
        for in_flight in [InFlight::Wait, LONG] {
            for commits in [false, true] {
                let message = format!("{way:?} {in_flight:?} {commits}");
                let mut first = start(&test.pool, &message).await;
                effect(&mut first, &message).await.unwrap();
                let pool = test.pool.clone();
                let id = message.clone();
                let second = tokio::spawn(async move { deliver(way, in_flight, &pool, &id, Body::Succeeds).await });
                loop {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    assert!(!second.is_finished(), "no verdict yet: {:?}", second.await);
                    if test.number(db::WAITS_FOR_ROWS).await > 0 {
                        break;
                    }
                }
                let expected = if commits {
                    first.commit().await.unwrap();
                    Outcome::Duplicate
                } else {
                    first.rollback().await;
                    Outcome::Processed(7)
                };
                assert_eq!(second.await.unwrap().unwrap(), expected, "{message}");
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
            }
        }
    }
    test.assert_pool_is_clean("waited").await;
}

/// On SQLite, a transaction that writes blocks every other delivery before it can be in flight.
#[db::only_on(postgres, mysql)]
#[tokio::test]
async fn p9_an_in_flight_error_leaves_the_outer_transaction_usable() {
    let test = Test::new(2).await;
    for way in WAYS {
        for in_flight in [InFlight::Fail, A_LITTLE] {
            let message = format!("{way:?} {in_flight:?}");
            let first = start(&test.pool, &message).await;
            let mut outer = test.pool.begin().await.unwrap();
            effect(&mut outer, &format!("before {message}")).await.unwrap();
            let result = deliver(way, in_flight, &mut outer, &message, Body::Panics).await;
            assert_in_flight(result, &message);
            effect(&mut outer, &format!("after {message}")).await.unwrap();
            first.rollback().await;
            let outcome = deliver(way, unhurried(in_flight), &mut outer, &message, Body::Succeeds).await;
            assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
            idem::commit(outer).await.unwrap();
            for part in ["before ", "", "after "] {
                let effects = test.effects_of(&format!("{part}{message}")).await;
                assert_eq!(effects, 1, "{part}{message}");
            }
            test.assert_pool_is_clean(&message).await;
        }
    }
}

/// Each kind of claim has a time limit while another delivery of the same kind is in flight.
#[tokio::test]
async fn p9_the_in_flight_timeout_applies_to_every_kind_of_claim() {
    let test = patient().await;
    let both = |id| db::with_business_key("billing", id, "action");
    let version = |number: i64| Delivery::of("orders", "order").version(number);
    let turn = |number: i64| Delivery::of("orders", "turn").version(number).gapless_from(1);
    let print = |content: &str| db::of("billing", "print").fingerprint(content);
    let value = || db::of("billing", "value").replaying();
    for (first, second) in [
        (both("id1"), both("id2")),
        (version(1), version(2)),
        (turn(1), turn(1)),
        (turn(2), turn(2)),
        (print("a"), print("b")),
        (value(), value()),
    ] {
        let what = format!("{second:?}");
        let Claimed::Fresh(first) = first.claim(&test.pool).await.unwrap() else {
            panic!("{what}: it is new");
        };
        let second = second.in_flight(InFlight::Fail);
        let refused = timeout(A_WHILE, second.clone().claim(&test.pool));
        match refused.await.expect("it is bounded") {
            Err(Error::InFlight(_)) => {}
            Err(error) => panic!("{what}: {error:?}"),
            Ok(_) => panic!("{what}: the first has no verdict yet"),
        }
        first.commit().await.unwrap();
        let is_in_flight = matches!(second.claim(&test.pool).await, Err(Error::InFlight(_)));
        assert!(!is_in_flight, "{what}");
    }
    let batch = |ids: [&str; 2]| {
        let mut batch = db::batch("billing");
        for id in ids {
            db::push(&mut batch, id);
        }
        batch
    };
    let first = batch(["a", "b"]).claim(&test.pool).await.unwrap();
    let second = batch(["c", "b"]).in_flight(InFlight::Fail);
    let refused = timeout(A_WHILE, second.clone().claim(&test.pool)).await;
    assert!(matches!(refused, Ok(Err(Error::InFlight(_)))));
    first.claim.unwrap().commit().await.unwrap();
    let second = second.claim(&test.pool).await.unwrap();
    assert_eq!((second.fresh, second.duplicates), (vec![0], vec![1]));
}

/// Whatever a delivery looks up, it only meets the claims of its own message.
/// SQLite has one writer at a time.
#[db::only_on(postgres, mysql)]
#[tokio::test]
async fn p9_a_delivery_does_not_wait_for_concurrent_deliveries_of_other_messages() {
    let test = Test::new(6).await;
    let mut others = Vec::new();
    for id in ["a", "m", "z", "|m"] {
        others.push(start(&test.pool, id).await);
    }
    let both = |id| db::with_business_key("billing", id, "action");
    let plain = |id| db::of("billing", id);
    let of_many = |id, version| Delivery::of("billing", id).version(version);
    let deliveries = [
        plain("p"),
        both("b1"),
        both("b2"),
        plain("f").fingerprint(1),
        of_many("v", 2),
        of_many("v", 1),
        of_many("g", 1).gapless_from(1),
        of_many("g", 3).gapless_from(1),
        of_many("n", 2).gapless_from(1),
    ];
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, db::SET_OWN_WAIT).await.unwrap();
    for delivery in deliveries {
        for _ in 0..2 {
            let what = format!("{delivery:?}");
            let bounded = delivery.clone().in_flight(InFlight::Fail);
            let result = Way::Claim.deliver(&mut conn, bounded, "effect", Body::Succeeds).await;
            let is_out_of_turn = matches!(result, Err(Fail::Delivery(Error::OutOfTurn { .. })));
            assert!(result.is_ok() || is_out_of_turn, "{what}: {result:?}");
            if is_out_of_turn || what.contains("version: Some") {
                continue;
            }
            // The value is also stored and read while the others are in flight.
            let name = format!("{what} value");
            let key = &name[name.len() - 200.min(name.len())..];
            let value = db::with_business_key("billing", key, ("value", key));
            let value = value
                .in_flight(InFlight::Fail)
                .replay(&mut conn, async |_: &mut Conn| Ok::<_, Fail>(1));
            assert_eq!(value.await.unwrap().value(), Some(1), "{what}");
        }
    }
    for _ in 0..2 {
        let mut batch = db::batch("billing").in_flight(InFlight::Fail);
        for id in ["q", "b", "y", "n"] {
            db::push(&mut batch, id).fingerprint(1);
        }
        let claimed = batch.claim(&mut conn).await.unwrap();
        if let Some(claim) = claimed.claim {
            claim.commit().await.unwrap();
        }
    }
    for other in others {
        other.commit().await.unwrap();
    }
}
