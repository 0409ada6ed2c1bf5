//! P16: one bad topic, key, relay or pool stops no other, and the relay says when nothing moves.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::SystemTime;

use tokio::task::JoinSet;

use super::world::*;

const HOUR: Duration = Duration::from_hours(1);
const SHORT: Duration = Duration::from_millis(300);

/// Publishes a backlog with a key for each event, which gets this answer, and then an event that the broker takes.
async fn gets_past(world: &World, relay: Relay<Db, Broker>, count: u32, answer: Answer, topic: &str) {
    let backlog = (0..count).map(|key| event("x").key(key).topic("broken"));
    world.publish_all(backlog.chain([event("a1").topic(topic)])).await;
    world.broker.answer_to("x", answer);
    let relay = start(relay.stall_after(SHORT));
    world.broker.receives("a1").await;
    relay
        .stalls("for the topic `broken` has not been sent: the broker is unavailable")
        .await;
    assert_eq!(world.rows("idem_outbox_blocks WHERE attempts > 0").await, 0);
}

#[tokio::test]
async fn p16_an_unavailable_topic_does_not_block_other_topics() {
    let world = World::new().await;
    gets_past(&world, world.relay(), 3000, Answer::Unavailable, "healthy").await;
}

#[tokio::test]
async fn p16_unavailable_keys_do_not_block_other_keys_of_the_same_topic() {
    let world = World::new().await;
    gets_past(&world, world.relay().concurrency(8), 200, Answer::Unavailable, "broken").await;
}

#[tokio::test]
async fn p16_a_topic_that_never_answers_exhausts_neither_concurrency_nor_memory() {
    let world = World::new().await;
    let relay = world
        .relay()
        .concurrency(4)
        .max_bytes(16_000)
        .timeout(Duration::from_secs(1));
    gets_past(&world, relay, 600, Answer::Delay, "healthy").await;
}

#[tokio::test]
async fn p16_retries_for_one_topic_do_not_starve_retries_for_another_topic() {
    let world = World::new().await;
    let backlog = (0..200).map(|key| event("x").key(key).topic("broken"));
    world.publish_all(backlog.chain([event("a1")])).await;
    world
        .run(
            "INSERT INTO idem_outbox_blocks (position, key_hash, holds, due_at, error) \
         SELECT position, key_hash, key_hash, position, 'it has failed' FROM outbox",
        )
        .await;
    world.broker.answer_to("x", Answer::Delay);
    let _relay = start(world.relay().concurrency(1).timeout(Duration::from_secs(1)));
    world.broker.receives("a1").await;
}

#[tokio::test]
async fn p16_the_relay_reuses_its_connection_instead_of_queueing_at_a_busy_pool() {
    tokio::task_local! {
        static IS_RELAY: ();
    }
    let world = World::new().await;
    world.publish_all((0..1000).map(|key| event("a").key(key))).await;
    let turns = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&turns);
    let options = world.fixture.options(10).before_acquire(move |_, _| {
        counter.fetch_add(usize::from(IS_RELAY.try_get().is_ok()), Relaxed);
        Box::pin(async { Ok(true) })
    });
    let pool = options.acquire_timeout(HOUR).connect(&world.fixture.url).await.unwrap();
    let mut tasks = JoinSet::new();
    for _ in 0..200 {
        let pool = pool.clone();
        tasks.spawn(async move {
            while let Ok(_connection) = pool.acquire().await {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
    tokio::task::yield_now().await;
    let relay = Outbox::new(&pool).relay(world.broker.clone()).without_notifications();
    let all_sent = until("all events", async || {
        assert!(turns.load(Relaxed) < 10, "the relay has queued ten times");
        world.broker.count() >= 1000
    });
    tokio::select! {
        result = IS_RELAY.scope((), relay.run(std::future::pending())) => panic!("{result:?}"),
        () = all_sent => {}
    }
}

#[tokio::test]
async fn p16_a_relay_that_cannot_reach_the_broker_hands_its_keys_to_another_relay() {
    let world = World::new().await;
    let cut_off = world.broker.connect();
    cut_off.answer(|_| Answer::Unavailable);
    world.publish_all((0..100).map(|key| event("a").key(key))).await;
    let lease = Duration::from_secs(4);
    let first = start(world.outbox.relay(cut_off.clone()).lease(lease).stall_after(SHORT));
    first.stalls("connection refused").await;
    let _second = start(world.relay().lease(lease));
    world.empties().await;
    assert_eq!(world.broker.firsts("").len(), 100);
    first.is_healthy().await;
}

#[tokio::test]
async fn p16_the_relay_can_be_stopped_while_the_database_and_the_broker_are_unavailable() {
    let world = World::new().await;
    let pool = world
        .fixture
        .options(1)
        .acquire_timeout(HOUR)
        .connect(&world.fixture.url)
        .await
        .unwrap();
    world.publish("a1").await;
    world.broker.answer(|_| Answer::Delay);
    let relay = Outbox::new(&pool)
        .relay(world.broker.clone())
        .timeout(HOUR)
        .database_timeout(HOUR);
    let relay = start(relay.grace(SHORT).stall_after(SHORT));
    relay.stalls("the broker has not responded").await;
    let _only_connection = pool.acquire().await.unwrap();
    let monitor = relay.monitor.clone();
    relay.stop().await;
    assert_eq!(monitor.health().stall.unwrap().reason, "the relay is not running");
}

#[tokio::test]
async fn flush_waits_while_the_broker_is_unavailable() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    // An older event is put off for longer.
    world.run("UPDATE outbox SET published_at = published_at - 8000").await;
    world.broker.answer(|_| Answer::Unavailable);
    let relay = world.relay();
    let recovery = async {
        world.reaches(State::Refused, 1).await;
        world.broker.confirm_all();
    };
    assert_eq!(tokio::join!(relay.flush(), recovery).0.unwrap(), 2);
}

#[tokio::test]
async fn a_delayed_event_does_not_wait_for_earlier_events_with_its_key() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    // The lane of `b` is so long that its key lags.
    world.publish(&numbered("b", 400).join(" ")).await;
    world.broker.answer(|text| match text {
        "a1" => Answer::Refuse,
        "b0" => Answer::Delay,
        _ => Answer::Confirm,
    });
    let _relay = start(world.relay().attempts(1).timeout(HOUR));
    // `a1` may not be given up while a call is open beside it.
    until("a halted key", async || {
        world.rows("idem_outbox_blocks WHERE holds IS NOT NULL").await == 1
    })
    .await;
    let past = SystemTime::now() - HOUR;
    let soon = SystemTime::now() + SHORT;
    let events = [("a-past", past), ("b-past", past), ("a-soon", soon), ("b-soon", soon)];
    world
        .publish_all(events.map(|(text, time)| event(text).not_before(time)))
        .await;
    for (text, _) in events {
        world.broker.receives(text).await;
    }
    assert_eq!(world.broker.count(), 4);
}

#[tokio::test]
async fn p16_the_relay_never_reads_ahead_more_than_its_byte_limit() {
    let world = World::new().await;
    let large = |key| {
        Event::bytes("noted", "text/plain", "x".repeat(10_000))
            .key(key)
            .header("x-more", "x".repeat(10_000))
    };
    world.publish_all((0..40).map(large)).await;
    world.broker.answer(|_| Answer::Delay);
    let relay = start(world.relay().max_bytes(200_000).timeout(HOUR));
    relay.rounds.let_cursors_advance().await;
    let tried = world.broker.tried("").len();
    assert!((1..=10).contains(&tried), "{tried}");
    world.broker.confirm_all();
    world.empties().await;
    let events = world.broker.events();
    let is_whole = |event: &idem::outbox::Outgoing| {
        event.payload().len() == 10_000 && event.headers().any(|(name, _)| name == "x-more")
    };
    assert!(events.len() == 40 && events.iter().all(is_whole));
}

#[tokio::test]
async fn p16_a_standby_relay_is_unhealthy_while_the_lease_holder_leaves_events_unsent() {
    let world = World::new().await;
    world.relay().flush().await.unwrap();
    world.run("UPDATE idem_leases SET ends_at = ends_at + 3600000").await;
    let standby = start(world.relay().stall_after(SHORT));
    standby.rounds.let_cursors_advance().await;
    standby.is_healthy().await;
    let before = SystemTime::now();
    world.publish("a1").await;
    assert!(standby.stalls("another relay is responsible for its ordering key").await.since >= before);
    world.run("UPDATE idem_leases SET ends_at = 0").await;
    world.empties().await;
    standby.is_healthy().await;
}

/// The health check lists these waits.
#[tokio::test]
async fn p16_the_relay_stays_healthy_while_events_wait_for_a_backoff_a_delay_or_an_operator() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    world.broker.answer(|_| Answer::Refuse);
    world.relay().attempts(1).flush().await.unwrap();
    world
        .publish_all([
            event("b1"),
            event("b2"),
            event("c1").not_before(SystemTime::now() + HOUR),
        ])
        .await;
    let relay = start(world.relay().backoff(HOUR, HOUR).stall_after(SHORT));
    relay.waits("until it is retried or discarded: 1; events that back off after a refusal: 1; events that wait for their `not_before`: 1").await;
    tokio::time::sleep(2 * SHORT).await;
    relay.is_healthy().await;
    world.outbox.discard(&Filter::all()).await.unwrap();
    until("no wait", async || relay.monitor.health().wait.is_none()).await;
}

#[tokio::test]
async fn p16_the_relay_is_unhealthy_while_the_broker_refuses_every_event_of_a_topic() {
    let world = World::new().await;
    world.publish("a1 a2 b1").await;
    world.broker.answer(|_| Answer::Refuse);
    let pause = Duration::from_millis(50);
    let relay = start(
        world
            .relay()
            .attempts(u32::MAX)
            .backoff(pause, pause)
            .stall_after(SHORT),
    );
    let reason = "no event for the topic `noted` is getting through: the broker refused the event: no queue takes it";
    relay.stalls(reason).await;
    world.broker.confirm_all();
    world.empties().await;
    relay.is_healthy().await;

    world.broker.answer(|_| Answer::Refuse);
    world.publish("c1").await;
    relay.stalls(reason).await;
    world.outbox.discard(&Filter::all()).await.unwrap();
    relay.is_healthy().await;
}
