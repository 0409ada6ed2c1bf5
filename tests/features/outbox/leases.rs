//! Several relays, of which some die or freeze.

use std::pin::Pin;
use std::sync::Mutex;

use tokio::task::JoinSet;

use super::world::*;

/// A relay that only runs while it is asked to.
struct Frozen {
    run: Pin<Box<dyn Future<Output = ()>>>,
    rounds: Rounds,
    broker: Broker,
}

impl Frozen {
    /// Freezes it with `a1` on its way, and lets its leases run out.
    async fn while_sending(world: &World) -> Self {
        let broker = world.broker.connect();
        broker.answer(|_| Answer::Delay);
        let relay = Outbox::new(&world.fixture.pool(2).await).relay(broker.clone());
        let relay = relay.attempts(1).lease(Duration::from_hours(1));
        let (rounds, run) = Rounds::of(async move { relay.run(std::future::pending()).await.unwrap() });
        let mut frozen = Self {
            run: Box::pin(run),
            rounds,
            broker: broker.clone(),
        };
        frozen
            .thawed(until("a1 on its way", async || broker.tried("") == ["a1"]))
            .await;
        world.run("UPDATE idem_leases SET ends_at = 0").await;
        frozen
    }

    async fn let_cursors_advance(&mut self) {
        let rounds = self.rounds.clone();
        self.thawed(rounds.let_cursors_advance()).await;
    }

    async fn thawed(&mut self, during: impl Future<Output = ()>) {
        tokio::select! {
            () = &mut self.run => {}
            () = during => {}
        }
    }
}

/// Both send the same ids, so only the first occurrence of each event counts.
#[tokio::test]
async fn p14_events_stay_in_order_when_a_second_relay_takes_over_from_a_frozen_relay() {
    let world = World::new().await;
    world.publish("a1 a2 a3").await;
    let mut old = Frozen::while_sending(&world).await;
    world.broker.answer_to("a2", Answer::Delay);
    let _new = start(world.relay());
    world.broker.receives("a1").await;
    old.broker.confirm_all();
    old.thawed(world.broker.receives("a3")).await;
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.got("")[..4], ["a1", "a1", "a2", "a3"]);
    assert_eq!(world.broker.firsts(""), ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn p14_a_relay_that_has_lost_its_lease_creates_no_dead_letter() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    let mut old = Frozen::while_sending(&world).await;
    world.broker.answer(|_| Answer::Delay);
    let _new = start(world.relay());
    until("the takeover", async || world.broker.tried("") == ["a1"]).await;
    old.broker.answer(|_| Answer::Refuse);
    old.let_cursors_advance().await;
    assert_eq!(world.rows("idem_outbox_blocks").await, 0);
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.got(""), ["a1", "a2"]);
}

#[tokio::test]
async fn p14_a_relay_that_has_lost_its_lease_does_not_send_newer_events_out_of_order() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    let mut old = Frozen::while_sending(&world).await;
    old.broker.answer_to("a1", Answer::Refuse);
    old.thawed(world.reaches(State::Dead, 1)).await;
    old.let_cursors_advance().await;
    // Its cursor is past `a2`, and it never hears that the new owner frees the key.
    world.broker.answer_to("a2", Answer::Delay);
    let _new = start(world.relay());
    world.outbox.retry(&Filter::all()).await.unwrap();
    until("a2 on its way", async || world.broker.tried("") == ["a1", "a2"]).await;
    world.publish("a3").await;
    old.let_cursors_advance().await;
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.firsts(""), ["a1", "a2", "a3"]);
}

#[tokio::test]
async fn p14_a_dead_lettered_event_stops_blocking_its_key_once_the_previous_relays_send_is_confirmed() {
    let world = World::new().await;
    world.publish("a1").await;
    let mut old = Frozen::while_sending(&world).await;
    world.publish("a2").await;
    world.broker.answer_to("a1", Answer::Refuse);
    let _new = start(world.relay().attempts(1));
    world.reaches(State::Dead, 1).await;
    old.broker.confirm_all();
    // It was dead and is sent. That removes the letter, and frees its key.
    old.thawed(world.empties()).await;
    assert_eq!(world.broker.firsts(""), ["a1", "a2"]);
}

#[tokio::test]
async fn relays_divide_the_keys_among_themselves_and_release_them_on_shutdown() {
    let world = World::new().await;
    let other = world.broker.connect();
    let owners = async |count: i64, ranges: i64| {
        let leases = "idem_leases WHERE name LIKE 'outbox range%' AND token";
        let moved = async || world.rows(&format!("{leases} = {count}")).await == ranges;
        until("the ranges", moved).await;
    };
    let first = start(world.relay().lease(Duration::from_hours(1)));
    owners(1, 16).await;
    let second = start(world.outbox.relay(other.clone()).lease(Duration::from_hours(1)));
    owners(2, 8).await;
    let spread = || (0..100).map(|key| event("a").key(key));
    world.publish_all(spread()).await;
    world.empties().await;
    let shares = (world.broker.tried("").len(), other.tried("").len());
    assert!(
        shares.0 > 30 && shares.1 > 30 && shares.0 + shares.1 == 100,
        "{shares:?}"
    );
    let status = world.outbox.status().await.unwrap();
    assert_eq!((status.relays, status.ranges_without_owner), (2, 0));

    first.stop().await;
    world.publish_all(spread()).await;
    world.empties().await;
    second.stop().await;
    let status = world.outbox.status().await.unwrap();
    assert_eq!(
        (status.relays, status.ranges_without_owner, world.broker.count()),
        (0, 16, 200)
    );
}

#[tokio::test]
async fn p14_each_keys_events_stay_in_order_under_random_refusals_and_relay_restarts() {
    const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
    let world = World::new().await;
    let random = Mutex::new(fastrand::Rng::with_seed(30));
    world.broker.answer(move |_| match random.lock().unwrap().u8(..100) {
        0..3 => Answer::Refuse,
        3..5 => Answer::Unavailable,
        5 => Answer::Swallow,
        _ => Answer::Confirm,
    });
    let mut writers = JoinSet::new();
    for key in KEYS {
        let pool = world.pool.clone();
        writers.spawn(async move {
            for words in numbered(key, 200).chunks(4) {
                // SQLite lets a writer starve among so many.
                while let Err(error) = ship(&pool, &words[0], &words.join(" "), "").await {
                    assert!(idem::is_transient(&*error), "{error}");
                }
                tokio::time::sleep(Duration::from_millis(40)).await;
            }
        });
    }
    let short = Duration::from_millis(50);
    let relay = async || {
        let relay = Outbox::new(&world.fixture.pool(2).await).relay(world.broker.clone());
        start(
            relay
                .attempts(u32::MAX)
                .backoff(short, short)
                .timeout(short)
                .lease(16 * short),
        )
    };
    let mut relays = vec![relay().await, relay().await];
    for round in 0..8 {
        tokio::time::sleep(8 * short).await;
        relays.push(relay().await);
        let oldest = relays.remove(0);
        if round % 2 == 0 {
            oldest.stop().await;
        }
    }
    writers.join_all().await;
    world.empties().await;
    for key in KEYS {
        assert_eq!(world.broker.firsts(key), numbered(key, 200));
    }
}
