//! What users' tests rely on: settling, moving the time, and failing on a dead letter.

use std::panic::AssertUnwindSafe;
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use idem::{DeadLetters, Event, Tx, idempotent};
use idem_consume::service::{Harness, Json, MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

use super::Db;
use super::world::{BANK, Bank, DAY, Fault, HOUR, World, book, write};

const MINUTE: Duration = Duration::from_mins(1);

/// Publishes its number less one, an hour later.
#[idempotent(key = "id", consumer = "countdown", attempts = 3, retain = "forever")]
async fn count_down(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, Json(left): Json<u32>) -> anyhow::Result<()> {
    if let Some(left) = left.checked_sub(1) {
        tx.publish(Event::new("count", &left).not_before(SystemTime::now() + HOUR))?;
    }
    write(tx, &left.to_string()).await
}

#[idempotent(key = "id", consumer = "nights", attempts = 3, retain = "forever")]
async fn nightly(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, Json(time): Json<String>) -> anyhow::Result<()> {
    write(tx, &time).await
}

#[idempotent(key = "id", consumer = "charges", attempts = 3, retain = "forever")]
async fn charge(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(bank): State<Bank>,
    #[effect(via = "BANK", call = "bank.charge(key, 5)")] charge: String,
) -> anyhow::Result<()> {
    tx.publish(Event::new("charged", &charge))?;
    Ok(())
}

async fn failure(test: impl Future) -> String {
    let panic = AssertUnwindSafe(Box::pin(test)).catch_unwind().await.err();
    *panic.expect("the test fails").downcast().unwrap()
}

#[tokio::test]
async fn advancing_the_harness_clock_delivers_the_delayed_messages_that_are_due() {
    let world = World::new().await;
    let mut app = (world.harness(|world| world.service(world.inbox.consumer().on("count", count_down)))).await;
    let later = Event::new("count", &3).not_before(SystemTime::now() + DAY);
    app.send("a", later).await;
    app.advance(23 * HOUR).await;
    assert_eq!(world.applied().await, [""; 0]);
    // Each delay begins when the one before it has ended.
    app.advance(3 * HOUR).await;
    assert_eq!(world.applied().await, ["3", "2", "1"]);
    app.advance(HOUR).await;
    let events = app.events().await;
    let payloads: Vec<_> = events.iter().map(idem::outbox::Outgoing::payload).collect();
    assert_eq!(payloads, [b"2", b"1", b"0"]);
}

/// Each retry comes when it is due, with the inbox and with another broker.
#[tokio::test]
async fn the_harness_fails_the_test_when_retries_end_in_a_dead_letter() {
    let in_memory = |world: &World| world.service(Consumer::new("orders", InMemory::new(), Id::Producer).on("#", book));
    for service in [World::booking, in_memory] {
        let world = World::new().await;
        let mut app = world.harness(service).await;
        world.bank.set(Fault::Retry(HOUR));
        app.send("a", Event::new("paid", &())).await;
        app.advance(50 * MINUTE).await;
        assert_eq!(world.bank.books().calls, 1);
        app.advance(10 * MINUTE).await;
        assert_eq!(world.bank.books().calls, 2);
        let failure = failure(app.advance(DAY)).await;
        assert!(failure.contains("`a` of `books`: no answer"), "{failure}");

        app.allow_letters(1);
        assert_eq!(app.letters().await[0].attempts, 3);
        world.bank.set(None);
        let all = idem::failures::Filter::all();
        DeadLetters::new(&world.pool).replay(&all).await.unwrap();
        assert!(app.letters().await.is_empty());
        assert_eq!(world.applied().await, ["a"]);
    }
}

#[tokio::test]
async fn p19_messages_are_processed_in_order_after_a_provider_outage_of_several_hours() {
    let world = World::new().await;
    let mut app = world.harness(World::booking).await;
    world.bank.set(Fault::Outage);
    for (id, key) in [("a1", "a"), ("b1", "b"), ("a2", "a"), ("c1", "c")] {
        app.send(id, Event::new("paid", &()).key(key)).await;
    }
    app.advance(2 * HOUR).await;
    assert_eq!(world.applied().await, [""; 0]);
    world.bank.set(None);
    app.advance(MINUTE).await;
    let mut applied = world.applied().await;
    applied.sort_by_key(|id| id.as_bytes()[0]);
    assert_eq!(applied, ["a1", "a2", "b1", "c1"]);
}

#[tokio::test]
async fn advancing_the_clock_runs_each_scheduled_tick_once() {
    let world = World::new().await;
    let service =
        |world: &World| (world.service(world.inbox.consumer().on("night", nightly))).schedule("night", "0 3 * * *");
    let mut app = world.harness(service).await;
    app.advance(36 * HOUR).await;
    app.advance(36 * HOUR).await;
    let ticks = world.applied().await;
    assert!(ticks.len() == 3 && ticks.is_sorted_by(|a, b| a < b), "{ticks:?}");
    assert!(ticks.iter().all(|tick| tick.ends_with("T03:00:00Z")), "{ticks:?}");
}

#[tokio::test]
async fn p13_an_unanswered_call_is_not_retried_after_the_providers_idempotency_key_expires() {
    let world = World::new().await;
    let mut app = (world.harness(|world| world.service(world.inbox.consumer().on("due", charge)))).await;
    world.bank.set(Fault::Lost(2 * DAY));
    app.send("a", Event::new("due", &())).await;
    let failure = failure(app.advance(2 * DAY)).await;
    assert!(failure.contains("too long ago for its provider"), "{failure}");
    assert_eq!(world.bank.books().calls, 1);
}

#[tokio::test]
async fn the_harness_runs_a_handler_on_two_databases_without_further_setup() {
    for world in [World::new().await, World::new().await] {
        let mut app = Harness::for_handlers(&world.pool).await;
        let outcome = charge(app.source(), MessageId("a".into()), State(world.bank.clone())).await;
        assert!(outcome.unwrap().is_processed());
        assert_eq!(app.events().await[0].name(), "charged");
    }
}

#[tokio::test]
async fn the_harness_fails_the_test_with_the_reason_when_the_service_is_misconfigured() {
    let world = World::new().await;
    let refused = failure(world.harness(|world| world.booking().schedule("night", "at three"))).await;
    assert!(refused.contains("the schedule `night` cannot run"), "{refused}");
    let without_relay = |world: &World| {
        let service = Service::new(&world.pool, "test").state(world.bank.clone());
        service.consume(world.inbox.consumer().on("due", charge))
    };
    let mut app = world.harness(without_relay).await;
    app.send("a", Event::new("due", &())).await;
    let stuck = failure(app.settle()).await;
    assert!(stuck.contains("no relay sends them"), "{stuck}");
}

#[tokio::test]
async fn the_harness_says_why_a_route_is_refused_with_or_without_a_schedule_that_needs_it() {
    fn service(world: &World) -> Service<Db, Bank> {
        let closure = |_, MessageId(_): MessageId| async { anyhow::Ok(()) };
        world.service(world.inbox.consumer().on("night", closure))
    }

    let world = World::new().await;
    let refused = failure(world.harness(service)).await;
    assert!(refused.starts_with("the service cannot run: "), "{refused}");
    assert!(refused.contains("pass the handler itself"), "{refused}");

    let refused = failure(world.harness(|world| service(world).schedule("night", "0 3 * * *"))).await;
    assert!(refused.contains("pass the handler itself"), "{refused}");
}

#[tokio::test]
async fn run_until_settled_waits_for_retries_in_the_inbox_but_not_for_delayed_messages() {
    for world in [World::new().await, World::new().await] {
        world.inbox.migrate().await.unwrap();
        let mut tx = world.pool.begin().await.unwrap();
        for (id, delay) in [("now", Duration::ZERO), ("later", DAY)] {
            let event = Event::new("paid", &()).not_before(SystemTime::now() + delay);
            world.inbox.send(&mut tx, id, event).await.unwrap();
        }
        tx.commit().await.unwrap();
        world.bank.set(Fault::Retry(Duration::from_millis(1200)));
        let bank = world.bank.clone();
        let service = world.booking().around(move |call| {
            let bank = bank.clone();
            call.run().inspect(move |_| bank.set(None))
        });
        service.run_until_settled(&InMemory::new()).await.unwrap();
        assert_eq!(world.applied().await, ["now"]);
    }
}

#[idempotent(key = "id", consumer = "broken", attempts = 4, retain = "forever")]
async fn broken(_: &mut Tx<'_, Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    anyhow::bail!("503 Service Unavailable")
}

#[tokio::test]
async fn p15_the_harness_runs_out_the_retries_of_an_unmarked_error_before_it_lists_the_dead_letters() {
    let world = World::new().await;
    let service = |world: &World| world.service(world.inbox.consumer().on("paid", broken).on("count", count_down));
    let mut app = world.harness(service).await;
    app.send("a", Event::new("paid", &())).await;
    app.send("b", Event::new("count", &0).not_before(SystemTime::now() + 10 * MINUTE))
        .await;
    app.settle().await;

    assert!(failure(app.letters()).await.contains("503 Service Unavailable"));
    app.allow_letters(1);
    assert_eq!(app.letters().await[0].attempts, 4);
    // No time has passed.
    assert_eq!(world.applied().await, [""; 0]);
}

#[idempotent(key = "id", consumer = "unmarked", attempts = 3, retain = "forever")]
async fn fail_unmarked(tx: &mut Tx<'_, Db>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    anyhow::bail!("503")
}

#[tokio::test]
async fn the_harness_obeys_a_consumer_whose_messages_wait_at_the_broker() {
    let world = World::new().await;
    let at_broker = |world: &World| {
        let consumer = Consumer::new("orders", InMemory::new(), Id::Producer).wait_at_broker();
        world.service(consumer.on("#", fail_unmarked))
    };
    let mut app = world.harness(at_broker).await;
    app.allow_letters(1);
    app.send("a", Event::new("paid", &())).await;
    assert_eq!(app.letters().await[0].attempts, 1);
}
