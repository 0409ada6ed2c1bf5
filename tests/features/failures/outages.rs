//! Failures that are not the message's fault, such as outages, use none of its attempts.

use std::io;
use std::net::ToSocketAddrs as _;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use sqlx::Executor as _;

use super::world::*;
use crate::switch::Switch;

/// SQLite has no connection to lose, so it stops accepting writes instead.
#[tokio::test]
async fn p15_database_outages_do_not_use_up_a_messages_attempts() {
    let world = World::new().await;
    let switch = if WIRE.is_some() {
        Some(Switch::before(&world.fixture.url).await)
    } else {
        None
    };
    let url = switch.as_ref().map_or(&world.fixture.url, |switch| &switch.url);
    let pool = world.fixture.options(1).connect(url).await.unwrap();
    for _ in 0..5 {
        // Once in the middle of the body, and once before it.
        for _ in 0..2 {
            let received = world.received("").redelivered(true);
            let delivery = Delivery::of("billing", "m1").attempt(1, received.on(&pool), async |tx: &mut Conn| {
                match &switch {
                    Some(switch) => switch.turn(false).await,
                    None => _ = tx.execute("PRAGMA query_only = 1").await?,
                }
                act(tx, "m1", "succeed").await
            });
            assert_eq!(received.verdict(&delivery.await).reason(), Reason::Outage);
        }
        match &switch {
            Some(switch) => switch.turn(true).await,
            None => drop(pool.execute("PRAGMA query_only = 0").await.unwrap()),
        }
        world.all_ends_recorded().await;
        assert_eq!((world.counts().await, world.list().await), (vec![(0, 0)], vec![]));
    }
    assert_eq!(world.policy.outages()[0].consumer, "billing");
    assert_eq!(world.redeliver("m1", "succeed").await, Reason::Done);
    assert_eq!(world.policy.outages(), []);
}

/// Two hours are far below the breaker's longest outage, so the test simulates them with many rounds and backdated counts.
#[tokio::test]
async fn p15_a_two_hour_outage_of_a_dependency_creates_no_dead_letter() {
    let mut world = World::new().await;
    world.policy = Policy::new().max_age(Duration::from_hours(1));
    world.deliver("m0", "succeed").await;
    let ids = ["m1", "m2", "m3", "m4", "m5"];
    futures_util::future::join_all(ids.map(|id| world.deliver(id, "fail"))).await;
    for failure in 2..10 {
        world.run("UPDATE idem_attempts SET first_at = first_at - 900000").await;
        assert_eq!(
            world.redeliver("m0", "fail").await,
            Reason::Done,
            "a duplicate does not end it"
        );
        for id in ids {
            // At its 2nd and 8th failure, a message makes room for new ones.
            let expected = if matches!(failure, 2 | 8) {
                Reason::Undecided
            } else {
                Reason::Outage
            };
            assert_eq!(world.redeliver(id, "fail").await, expected);
        }
    }
    assert_eq!((world.counts().await, world.list().await), (vec![(0, 0); 5], vec![]));
    assert_eq!(world.redeliver("m1", "succeed").await, Reason::Done);
    // Those that go on failing while new messages succeed are at fault.
    for (round, expected) in [Reason::Failed, Reason::Failed, Reason::GivenUp]
        .into_iter()
        .enumerate()
    {
        succeed(&world, &format!("new{round}")).await;
        for id in &ids[1..] {
            assert_eq!(world.redeliver(id, "fail").await, expected);
        }
    }
}

/// Delivers as many new messages as it takes to prove that the provider is up.
async fn succeed(world: &World, name: &str) {
    for number in 0..5 {
        assert_eq!(
            world.deliver(&format!("{name}-{number}"), "succeed").await,
            Reason::Done
        );
    }
}

/// A delivery with five attempts, whose body returns this error.
async fn fail(world: &World, id: &str, error: impl Into<anyhow::Error> + Send) -> Reason {
    let received = world.received(id);
    let body = async |_: &mut Conn| Err::<(), anyhow::Error>(error.into());
    let result = Box::pin(Delivery::of("billing", id).attempt(5, received.on(&world.pool), body)).await;
    received.verdict(&result).reason()
}

#[tokio::test]
async fn p15_an_isolated_success_during_an_outage_does_not_get_failing_messages_dead_lettered() {
    let world = World::new().await;
    let mut ids: Vec<_> = (0..20).map(|number| format!("m{number}")).collect();
    for round in 0..10 {
        for id in &ids {
            fail(&world, id, Marked::transient("503 Service Unavailable")).await;
        }
        match round {
            1 => assert_eq!(world.redeliver(&ids.remove(7), "succeed").await, Reason::Done),
            3 => assert_eq!(world.deliver("needs no provider", "succeed").await, Reason::Done),
            _ => {}
        }
    }
    assert_eq!((world.list().await, world.counts().await), (vec![], vec![(0, 0); 19]));
    assert_eq!(world.policy.outages().len(), 1);
    for id in &ids {
        assert_eq!(world.redeliver(id, "succeed").await, Reason::Done);
    }
}

/// The closure's `()` hides whether the body ran, and both the handler and the verdict see each success.
#[tokio::test]
async fn the_circuit_breaker_counts_each_success_once_and_ignores_duplicates() {
    let world = World::new().await;
    for id in ["m1", "m2", "m3"] {
        world.deliver(id, "fail").await;
    }
    for id in ["a", "b", "c", "d", "a", "b", "c", "d"] {
        let received = world.received(id);
        let result = Box::pin(bill(received.on(&world.pool), id, "succeed")).await;
        assert_eq!(received.verdict(&result.map(drop)).reason(), Reason::Done);
    }
    assert_eq!(world.redeliver("m3", "fail").await, Reason::Undecided);
    world.deliver("e", "succeed").await;
    assert_eq!(world.redeliver("m3", "fail").await, Reason::Failed);
}

#[tokio::test]
async fn p15_an_outage_is_recognised_however_its_errors_are_worded() {
    let world = World::new().await;
    for _ in 0..6 {
        for text in [
            "Bad Gateway",
            "upstream reset",
            "try later (req_xKfQ)",
            "alpha timed out",
        ] {
            fail(&world, text, Marked::transient(text)).await;
        }
    }
    assert_eq!((world.list().await, world.counts().await), (vec![], vec![(0, 0); 4]));
}

#[tokio::test]
async fn p15_a_declined_call_counts_as_an_attempt_even_during_an_outage() {
    const BANK: Provider = Provider::keyed(Duration::from_hours(24));
    async fn authorise(_: &EffectKey, calls: &AtomicU32) -> Result<u32, Failed> {
        calls.fetch_add(1, Relaxed);
        tokio::task::yield_now().await;
        Err(Failed::declined(Marked::transient("insufficient funds")))
    }
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 5)]
    async fn charge(
        #[tx] tx: &mut Conn,
        id: &str,
        calls: &AtomicU32,
        #[effect(via = BANK, call = authorise(key, calls))] _charge: u32,
    ) -> anyhow::Result<()> {
        act(tx, id, "succeed").await
    }
    assert!(idem::effects::set_namespace("test"));
    let world = World::new().await;
    let calls = AtomicU32::new(0);
    // The first decline ends this outage.
    for id in ["m1", "m2", "m3"] {
        world.deliver(id, "fail").await;
    }
    for attempt in 1..=5 {
        for id in ["card1", "card2", "card3"] {
            let received = world.received(id);
            let result = Box::pin(charge(received.on(&world.pool), id, &calls)).await;
            let expected = if attempt < 5 { Reason::Failed } else { Reason::GivenUp };
            assert_eq!(
                (received.verdict(&result).reason(), world.policy.outages()),
                (expected, vec![])
            );
        }
    }
    assert_eq!((calls.into_inner(), world.list().await.len()), (15, 3));
}

/// Errors of a call that never reached its provider.
fn unreachable() -> [fn() -> io::Error; 4] {
    [
        // A label of this length does not fit into a query, so the resolver sends none.
        || ("x".repeat(300), 443).to_socket_addrs().unwrap_err(),
        // EMFILE and ENFILE.
        || io::Error::from_raw_os_error(24),
        || io::Error::from_raw_os_error(23),
        || io::ErrorKind::ConnectionRefused.into(),
    ]
}

/// It is not taken for an outage, so it pauses nothing.
#[tokio::test]
async fn p16_a_single_message_with_an_unreachable_host_is_dead_lettered_once_others_succeed() {
    for error in unreachable() {
        let world = World::new().await;
        for _ in 0..6 {
            assert_eq!(fail(&world, "m1", error()).await, Reason::Undecided, "{}", error());
        }
        succeed(&world, "new").await;
        for _ in 0..4 {
            assert_eq!(fail(&world, "m1", error()).await, Reason::Failed);
        }
        assert_eq!(fail(&world, "m1", error()).await, Reason::GivenUp);
        assert_eq!(world.policy.outages(), []);
    }
}

/// They get no dead letters, although other messages succeed.
#[tokio::test]
async fn p15_a_host_that_several_messages_cannot_reach_is_treated_as_an_outage() {
    for error in unreachable() {
        let world = World::new().await;
        for round in 0..6 {
            for id in ["m1", "m2", "m3"] {
                fail(&world, id, error()).await;
            }
            assert_eq!(world.policy.outages().len(), 1, "{}", error());
            succeed(&world, &format!("new{round}")).await;
        }
        assert_eq!((world.list().await, world.counts().await), (vec![], vec![(0, 0); 3]));
    }
}

#[tokio::test]
async fn a_dead_letter_stays_marked_for_replay_if_its_handler_cannot_connect() {
    let world = World::new().await;
    world.bury("m1").await;
    world.mark().await;
    for error in unreachable() {
        let failed = move |_| std::future::ready(Err::<Outcome<()>, _>(error()));
        let worker = DeadLetters::worker(&world.pool).on("billing", failed);
        assert_eq!(tally(worker.run_once().await), [0, 0, 1], "{}", error());
    }
}

#[tokio::test]
async fn an_error_marked_as_an_outage_never_counts_as_an_attempt() {
    let world = World::new().await;
    for round in 0..5 {
        assert_eq!(world.redeliver("m1", "outage").await, Reason::Outage);
        world.deliver(&format!("other{round}"), "succeed").await;
    }
    assert_eq!(world.counts().await, [(0, 0)]);
}

#[tokio::test]
async fn a_message_whose_handler_always_kills_its_own_connection_is_dead_lettered() {
    let world = World::new().await;
    let harm = match WIRE {
        Some(idem_tests::Wire::Postgres) => "SELECT pg_terminate_backend(pg_backend_pid())",
        Some(idem_tests::Wire::MySql) => "KILL CONNECTION_ID()",
        None => "ROLLBACK",
    };
    let mut worker = idem::Worker::new(&world.fixture.pool(1).await);
    for expected in [Reason::Failed, Reason::Failed, Reason::GivenUp] {
        let received = world.received("");
        assert_eq!(
            received
                .verdict(&bill(received.on(&mut worker), "m1", harm).await)
                .reason(),
            expected
        );
    }
}

#[tokio::test]
async fn finding_a_message_in_flight_elsewhere_does_not_count_as_an_attempt() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 1, in_flight = "fail")]
    async fn hasty(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
        act(tx, id, "succeed").await
    }
    let world = World::new().await;
    let held = idem::claim(&world.pool, "billing", "m1").await.unwrap();
    // On SQLite, a flagged delivery waits for the one writer before its claim.
    for is_flagged in [false, true, WIRE.is_some(), WIRE.is_some()] {
        let received = world.received("").redelivered(is_flagged);
        assert_eq!(
            received.verdict(&hasty(received.on(&world.pool), "m1").await).reason(),
            Reason::InFlight
        );
    }
    drop(held);
    world.all_ends_recorded().await;
    assert_eq!(world.rows("idem_attempts WHERE failures + crashes > 0").await, 0);
}

#[tokio::test]
async fn a_cancelled_delivery_does_not_count_as_an_attempt() {
    let world = World::by_itself().await;
    for _ in 0..4 {
        let source = world.received("").redelivered(true).on(&world.pool);
        let started = tokio::sync::Notify::new();
        let delivery = Delivery::of("billing", "m1").attempt(1, source, async |tx: &mut Conn| {
            started.notify_one();
            act(tx, "m1", "hang").await
        });
        tokio::select! {
            result = delivery => panic!("{result:?}"),
            () = started.notified() => {}
        }
    }
    world.all_ends_recorded().await;
    assert_eq!(world.counts().await, [(0, 0)]);
}
