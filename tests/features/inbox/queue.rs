//! The inbox as a service's only broker.

use std::time::{Duration, SystemTime};

use idem::inbox::State as Waits;
use idem::{Event, Pruner, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Inbox, Order};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, World, assert_in_order, book, mail, numbered, refusal};

#[tokio::test]
async fn p19_a_sent_message_is_delivered_once_and_only_if_its_transaction_commits() {
    let world = World::new().await;
    let mut tx = world.pool.begin().await.unwrap();
    world
        .inbox
        .send(&mut tx, "undone", Event::new("book", &1))
        .await
        .unwrap();
    let invalid = world.inbox.send(&mut tx, "", Event::new("book", &1)).await;
    assert!(invalid.unwrap_err().to_string().contains("id is empty"));
    tx.rollback().await.unwrap();
    let mut alone = world.pool.acquire().await.unwrap();
    let outside = world.inbox.send(&mut alone, "alone", Event::new("book", &1)).await;
    assert!(matches!(outside, Err(idem::Error::OuterTransaction(_))), "{outside:?}");
    drop(alone);

    world.send("book", ["a", "a"]).await;
    let mut tx = world.pool.begin().await.unwrap();
    let other = Inbox::new(&world.pool, "it's \\ another");
    other.send(&mut tx, "b'é\\", Event::new("book", &1)).await.unwrap();
    tx.commit().await.unwrap();
    let running = world.start();
    world.until_waiting(&[("b'é\\", Waits::Ready)]).await;
    running.stop().await;
    assert_eq!(world.applied("").await, ["book a"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_three_replicas_reading_one_inbox_process_each_keys_messages_in_order() {
    let world = World::new().await;
    let ids = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("{}/{}", number % 5, number / 5));
    world.send("paid", ids(0..100)).await;
    let services = [world.start(), world.start(), world.start()];
    for start in (100..150).step_by(5) {
        world.send("paid", ids(start..start + 5)).await;
    }
    world.finish(services).await;
    let applied = world.applied("").await;
    assert_eq!(applied.len(), 300);
    assert_in_order(&applied);
}

#[tokio::test]
async fn p19_a_messages_lease_is_extended_while_its_process_runs_and_expires_when_it_dies() {
    let world = World::new().await;
    let start = || Running::start(world.service(world.routes(Waiting::new().lease(Duration::from_secs(1)))));
    world.script.fail("book k/0", Fault::Hang);
    world.send("book", ["k/0", "k/1"]).await;
    let dead = start();
    until("the call", async || world.script.count("book") == 1).await;
    // On SQLite, the handler has the only write lock, so nobody can extend or take a lease.
    if <Db as sqlx::Database>::NAME != "SQLite" {
        let first = world.entries().await[0].due.unwrap();
        let is_extended = async || world.entries().await[0].due > Some(first + Duration::from_secs(2));
        until("longer leases", is_extended).await;
    }
    dead.task.abort();
    dead.task.await.unwrap_err();
    world.script.fix();
    world.finish([start()]).await;
    assert_eq!(world.applied("").await, ["book k/0", "book k/1"]);
}

/// Meanwhile it does not block other messages with its key.
#[tokio::test]
async fn p19_a_delayed_message_can_be_cancelled_until_a_consumer_fetches_it() {
    let world = World::new().await;
    let cancel = async |id, commits| {
        let mut tx = idem::begin(&world.pool).await.unwrap();
        let was_in_time = world.inbox.cancel(&mut tx, id).await.unwrap();
        if commits {
            tx.commit().await.unwrap();
        } else {
            tx.rollback().await;
        }
        was_in_time
    };
    let soon = SystemTime::now() + Duration::from_secs(2);
    let mut tx = world.pool.begin().await.unwrap();
    for (id, time) in [("far", soon + Duration::from_hours(1 << 40)), ("soon", soon)] {
        let event = Event::new("mail", &()).key("k").not_before(time);
        world.inbox.send(&mut tx, id, event).await.unwrap();
    }
    tx.commit().await.unwrap();
    world.send("mail", ["k/0"]).await;
    world.script.fail("mail soon", Fault::Later);
    let running = world.start();
    until("the delayed message", async || world.script.count("mail soon") == 1).await;
    assert!(SystemTime::now() >= soon);
    world
        .until_waiting(&[("far", Waits::Delayed), ("soon", Waits::Failed)])
        .await;
    assert_eq!(world.applied("").await, ["mail k/0"]);
    assert!(cancel("far", false).await);
    for (id, is_in_time) in [("soon", false), ("unknown", false), ("far", true), ("far", false)] {
        assert_eq!(cancel(id, true).await, is_in_time, "{id}");
    }
    world.until_waiting(&[("soon", Waits::Failed)]).await;
    running.stop().await;
}

#[idempotent(
    key = "id",
    consumer = "orders",
    allow_shared_consumer,
    attempts = 5,
    retain = "forever"
)]
async fn place(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(inbox): State<Inbox<Db>>) -> anyhow::Result<()> {
    tx.publish(Event::new("local.placed", &()))?;
    tx.publish(Event::new("public.placed", &()))?;
    let reminder = Event::new("remind", &()).not_before(SystemTime::now() + Duration::from_hours(72));
    Ok(inbox.send(tx, &format!("remind-{id}"), reminder).await?)
}

#[idempotent(key = "id", consumer = "payments", attempts = 5, retain = "forever")]
async fn pay(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(inbox): State<Inbox<Db>>) -> anyhow::Result<()> {
    anyhow::ensure!(id.parse::<idem::outbox::EventId>().is_ok() && inbox.cancel(tx, "remind-k/0").await?);
    Ok(())
}

/// Handlers can also send and cancel messages in the inbox.
#[tokio::test]
async fn a_handlers_events_go_to_the_inbox_or_the_broker_depending_on_their_topic() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.send("place", ["k/0"]).await;
    let tenant = idem::Tenant::new(world.fixture.name()).unwrap();
    let service = idem_consume::Service::new(&world.pool, "tests").tenant(&tenant);
    let service = service
        .state(world.inbox.clone())
        .waive("durability")
        .waive("in-memory");
    let service = service.consume(world.inbox.consumer().on("place", place).on("local.*", pay));
    let service = service.publish_to(world.inbox.topics_or(&["local.*"], broker.clone()));
    let is_done = async || {
        let paid = sqlx::query("SELECT 1 FROM processed_messages WHERE consumer = 'payments'");
        paid.fetch_optional(&world.pool).await.unwrap().is_some()
    };
    service.run_until(until("the payment", is_done)).await.unwrap();
    assert_eq!((world.entries().await, world.letters().await), (vec![], vec![]));
    assert!(futures_util::FutureExt::now_or_never(broker.settled()).is_none());
}

#[tokio::test]
async fn p19_the_pruner_keeps_a_claim_while_a_duplicate_of_its_message_waits_in_the_inbox() {
    let world = World::new().await;
    world.send("book", ["a"]).await;
    world.finish([world.start()]).await;
    // The duplicate arrived just after the claim, and has waited ever since.
    world.send("book", ["a"]).await;
    world
        .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
        .await;
    world
        .execute("UPDATE idem_inbox SET waits_from = 1577840400000, due_at = 1577840400000")
        .await;
    let pruner = Pruner::new(&world.pool);
    assert_eq!(pruner.run_once().await.unwrap().claims, 0);
    let report = idem::doctor(&world.pool).await.unwrap().to_string();
    assert!(
        report.contains("[inbox-lag]: the inbox `billing` has 1 message"),
        "{report}"
    );
    world.finish([world.start()]).await;
    assert_eq!(world.applied("").await, ["book a"]);
    assert_eq!(pruner.run_once().await.unwrap().claims, 1);
}

#[tokio::test]
async fn p19_a_claim_is_kept_while_its_duplicate_waits_in_the_inbox_for_a_retry() {
    let world = World::new().await;
    world.send("book", ["k/0"]).await;
    world.finish([world.start()]).await;
    world.script.fail("book k/1", Fault::Later);
    world.send("book", ["k/1", "k/0"]).await;
    world
        .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
        .await;
    world
        .execute("UPDATE idem_inbox SET sent_at = 1577840400000, waits_from = 1577840400000")
        .await;
    let running = world.start();
    world
        .until_waiting(&[("k/1", Waits::Failed), ("k/0", Waits::Behind)])
        .await;
    running.stop().await;
    assert_eq!(Pruner::new(&world.pool).run_once().await.unwrap().claims, 0);
}

/// All ticks that were missed during a downtime make one message.
#[tokio::test]
async fn replicas_sharing_a_cron_schedule_create_one_message_for_each_tick() {
    let world = World::new().await;
    let service = |cron| world.service(world.routes(Waiting::new())).schedule("book", cron);
    // Nothing consumes while the consumers are paused, so the table shows every message.
    let paused = |cron| {
        let consumer = world.consumer(Waiting::new());
        consumer.control().pause();
        Running::start(world.service(consumer.on("book", book)).schedule("book", cron))
    };
    let services = [(); 3].map(|()| paused("* * * * * *"));
    until("three ticks", async || world.entries().await.len() >= 3).await;
    for service in services {
        service.stop().await;
    }
    let ids: Vec<String> = world.entries().await.into_iter().map(|entry| entry.id).collect();
    assert!(
        ids.is_sorted_by(|one, next| one < next) && ids[0].starts_with("book@2"),
        "{ids:?}"
    );
    world.execute("DELETE FROM idem_inbox").await;

    let yearly = "CRON_TZ=Asia/Tokyo 0 3 1 1 *";
    let running = Running::start(service(yearly));
    let downtime = "UPDATE idem_leases SET token = 1000000000000 WHERE name LIKE 'schedule%Tokyo%'";
    let has_started = async || {
        sqlx::raw_sql(downtime)
            .execute(&world.pool)
            .await
            .unwrap()
            .rows_affected()
            > 0
    };
    until("the schedule", has_started).await;
    running.stop().await;
    let services = [Running::start(service(yearly)), Running::start(service(yearly))];
    world.until_applied("book", 1).await;
    world.finish(services).await;
    let applied = world.applied("").await;
    assert!(
        applied.len() == 1 && applied[0].ends_with("-12-31T18:00:00Z"),
        "{applied:?}"
    );
}

#[tokio::test]
async fn startup_is_refused_for_invalid_inbox_or_schedule_settings() {
    let world = World::new().await;
    let service = || world.service(world.routes(Waiting::new()));
    let by_field = world.inbox.consumer().order(Order::Field("/order")).on("#", mail);
    let elsewhere = Inbox::new(&world.fixture.pool(1).await, "billing").consumer();
    for (service, reason) in [
        (world.service(by_field), "orders messages by the ordering key"),
        (world.service(elsewhere.on("#", mail)), "on another pool"),
        (service().schedule("nightly", "0 3 * * *"), "needs a route for it"),
        (service().schedule("book", "0 25 * * *"), "write it as in"),
        (service().schedule("book", "0 3 30 2 *"), "no time that will ever come"),
        (service().schedule("book", "CRON_TZ=Mars/Base 0 3 * * *"), "Mars/Base"),
    ] {
        let refusal = refusal(service).await;
        assert!(refusal.contains(reason), "{refusal}");
    }
    world.execute("DROP TABLE idem_inbox").await;
    let refusal = refusal(service().without_migrations()).await;
    assert!(refusal.contains("idem migrate --inbox"), "{refusal}");
    let closure = async |_| Ok::<(), idem::Error>(());
    let alone = world.inbox.consumer().run(&world.pool, async {}, closure).await;
    assert!(alone.unwrap_err().to_string().contains("only a service"));
}

#[tokio::test]
async fn send_all_keeps_the_order_of_many_and_large_messages() {
    let world = World::new().await;
    // The large ones do not fit into one statement together, and neither do the others.
    let payload = |number: usize| "x".repeat(if number % 50 == 7 { 900_000 } else { 1 });
    let ids = numbered("a/", 2500);
    let event = |number| Event::new("book", &payload(number)).key("a");
    let jobs = ids.iter().enumerate().map(|(number, id)| (id, event(number)));
    let mut tx = idem::begin(&world.pool).await.unwrap();
    world.inbox.send_all(&mut tx, jobs).await.unwrap();
    tx.commit().await.unwrap();

    let entries = world.entries().await;
    assert!(entries.iter().map(|entry| &entry.id).eq(&ids));
    let large = entries[507].payload(&world.pool).await.unwrap().unwrap();
    assert_eq!(large.len(), 900_002);
}

#[tokio::test]
async fn send_all_writes_nothing_if_one_message_is_invalid() {
    let world = World::new().await;
    let jobs = ["a", "b", ""].map(|id| (id, Event::new("book", &())));
    let mut tx = idem::begin(&world.pool).await.unwrap();
    let error = world.inbox.send_all(&mut tx, jobs).await.unwrap_err();
    assert!(error.to_string().contains("id"), "{error}");
    world
        .inbox
        .send_all(&mut tx, [("c", Event::new("book", &()))])
        .await
        .unwrap();
    tx.commit().await.unwrap();
    world.until_waiting(&[("c", Waits::Ready)]).await;
}
