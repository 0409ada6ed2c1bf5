//! Jobs that ask to wait.

use std::time::Duration;

use idem::error::Marked;
use idem::failures::Reason;
use idem::inbox::State as Waits;
use idem::{Received, Verdict};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id};
use idem_tests::consuming::until;
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt as _;

use super::world::{Fault, Running, World, book, numbered};

#[tokio::test]
async fn p15_a_job_that_snoozes_uses_no_attempt_logs_no_failure_and_keeps_its_place_in_its_key() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, another test's thread could disable the events for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    // Leave spans out, because SQLite's threads would close them in another subscriber.
    let subscriber = subscriber.finish().with(filter_fn(|metadata| !metadata.is_span()));
    let _logging = tracing::subscriber::set_default(subscriber);

    for world in World::both().await {
        world.script.fail("book k/0", Fault::Snooze(Duration::from_millis(10)));
        world.send("book", ["k/0", "k/1"]).await;
        world.send("end", ["k/2"]).await;
        let running = Running::start(world.service(world.three_handlers()));
        // The handler has five attempts.
        world.until_called("book k/0", 12).await;
        assert!(running.monitor.health().is_healthy());
        assert!(world.entries().await.iter().all(|entry| entry.attempt == 1));

        world.script.fix();
        world.finish([running]).await;
        assert_eq!(world.applied("").await, ["book k/0", "book k/1", "end k/2"]);
    }
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("the service has stopped"), "{log}");
    assert!(!log.contains("failed") && !log.contains("outage"), "{log}");
}

/// A row with a `run` is what the next delivery finds after a crash.
#[tokio::test]
async fn p15_a_snooze_leaves_no_count_and_each_later_run_is_recorded_in_case_it_crashes() {
    let world = World::new().await;
    let counts = async || {
        let select = "SELECT count(*), count(run) FROM idem_attempts";
        sqlx::query_as::<_, (i64, i64)>(select)
            .fetch_one(&world.pool)
            .await
            .unwrap()
    };
    let until_snoozed = async |calls| {
        world.until_called("book", calls).await;
        world.until_waiting(&[("a", Waits::Snoozed)]).await;
    };
    let wake = async || world.execute("UPDATE idem_inbox SET due_at = 0").await;
    world.script.fail("book", Fault::Snooze(Duration::from_hours(1)));
    world.send("book", ["a"]).await;
    let running = world.start();
    until_snoozed(1).await;
    assert_eq!(counts().await, (0, 0));

    wake().await;
    until_snoozed(2).await;
    assert_eq!(counts().await, (0, 0));

    world.script.fix();
    world.script.fail("book", Fault::Hang);
    wake().await;
    world.until_called("book", 3).await;
    assert_eq!(counts().await, (1, 1));
    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["book a"]);
}

#[tokio::test]
async fn p15_a_snooze_keeps_the_failures_before_it() {
    let world = World::new().await;
    world.script.fail("book", Fault::Later);
    world.send("book", ["a"]).await;
    let running = world.start();
    world.until_waiting(&[("a", Waits::Failed)]).await;

    world.script.fix();
    world.script.fail("book", Fault::Snooze(Duration::from_hours(1)));
    world.execute("UPDATE idem_inbox SET due_at = 0").await;
    world.until_waiting(&[("a", Waits::Snoozed)]).await;
    running.stop().await;
    let select = "SELECT failures FROM idem_attempts WHERE run IS NULL";
    let failures: i64 = sqlx::query_scalar(select).fetch_one(&world.pool).await.unwrap();
    assert_eq!(failures, 1);
}

#[tokio::test]
async fn p22_many_snoozing_jobs_do_not_slow_their_handler_down() {
    let world = World::new().await;
    world
        .script
        .fail("book waiting", Fault::Snooze(Duration::from_hours(1)));
    let waiting = numbered("waiting-", 30);
    world.send("book", &waiting).await;
    let running = world.start();
    until("all to snooze", async || {
        let entries = world.entries().await;
        entries.len() == 30 && entries.iter().all(|entry| entry.state == Waits::Snoozed)
    })
    .await;
    assert_eq!(world.entries().await[0].error.as_deref(), Some("not ready"));

    world.send("book", numbered("ready-", 10)).await;
    world.until_applied("book ready", 10).await;
    assert!(running.monitor.health().is_healthy());
    running.stop().await;
    assert_eq!(world.script.count("book"), 40);
}

#[tokio::test]
async fn p15_without_an_inbox_a_snooze_counts_as_a_decline_with_its_delay() {
    let after = Duration::from_secs(7);
    let result: Result<(), _> = Err(Marked::snooze("not ready", after));
    let reason = Reason::Failed;
    assert_eq!(
        Received::new("{}").verdict(&result),
        Verdict::Redeliver { after, reason }
    );

    let mut world = World::new().await;
    let broker = InMemory::new();
    world.broker = Some(broker.clone());
    world.script.fail("book", Fault::Snooze(Duration::from_millis(10)));
    world.send("book", ["a"]).await;
    let routes = Consumer::new("billing", broker, Id::Producer)
        .wait_at_broker()
        .on("book", book);
    let running = Running::start(world.service(routes));
    until("the dead letter", async || world.letters().await.len() == 1).await;
    running.stop().await;
    assert_eq!(world.script.count("book"), 5);
}
