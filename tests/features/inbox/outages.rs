//! A failure of one message, or of a few keys, affects only those.

use std::time::Duration;

use idem::Policy;
use idem::inbox::{Filter, State as Waits};
use idem_consume::inbox::Waiting;
use idem_tests::consuming::until;

use super::world::{Fault, Running, World, mail, numbered};

async fn until_in_outage(world: &World, copies: usize) {
    until("the outage", async || {
        let waiting = Filter::all().state(Waits::Outage).list(&world.pool, 100).await;
        waiting.unwrap().len() == copies
    })
    .await;
}

/// Sends a mail, and checks that it takes effect without having waited as a copy.
async fn assert_sent_at_once(world: &World, id: &str) {
    world.send("mail", [id]).await;
    until("the mail", async || {
        let entries = world.entries().await;
        let has_copy = entries.iter().any(|entry| entry.id == id && entry.handler.is_some());
        assert!(!has_copy, "{entries:?}");
        !world.applied(&format!("mail {id}")).await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn p22_a_healthy_customers_message_does_not_wait_for_another_customers_outage() {
    for world in World::both().await {
        world.script.fail("mail bad", Fault::Outage);
        world.send("mail", ["bad/0"]).await;
        let running = world.start();
        until("three calls", async || world.script.count("mail bad") >= 3).await;
        assert_sent_at_once(&world, "good/0").await;

        // The failing key keeps failing, but the handler is known to work.
        let calls = world.script.count("mail bad");
        until("another call", async || world.script.count("mail bad") > calls).await;
        until_in_outage(&world, 1).await;
        assert!(running.monitor.health().is_healthy());
        assert_eq!(world.entries().await[0].attempt, 1);

        world.script.fix();
        world.finish([running]).await;
    }
}

#[tokio::test]
async fn p22_three_dead_urls_neither_delay_other_customers_nor_make_the_service_unhealthy() {
    let world = World::new().await;
    world.script.fail("mail dead", Fault::Refused);
    let quick = Policy::patient().backoff(Duration::from_millis(100), Duration::from_secs(1));
    let consumer = world.consumer(Waiting::new()).policy(&quick);
    let running = Running::start(world.service(consumer.on("mail", mail)));
    assert_sent_at_once(&world, "first/0").await;
    world.send("mail", ["dead-a/0", "dead-b/0", "dead-c/0"]).await;
    for id in numbered("good-", 8) {
        let calls = world.script.count("mail dead");
        until("more failures", async || world.script.count("mail dead") >= calls + 3).await;
        let health = running.monitor.health();
        assert!(health.is_healthy(), "{health}");
        assert_sent_at_once(&world, &id).await;
    }

    world.script.fix();
    world.finish([running]).await;
}

#[tokio::test]
async fn p16_an_outage_of_all_keys_makes_the_service_unhealthy_and_calls_few_of_them() {
    let world = World::new().await;
    let running = world.start();
    assert_sent_at_once(&world, "first/0").await;
    world.script.fail("mail", Fault::Outage);
    world.send("mail", numbered("down-", 100)).await;
    running.until_health_says("`mails` waits for an outage to end").await;
    assert!(world.script.count("mail down") < 50);

    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.applied("mail").await.len(), 101);
}

#[tokio::test]
async fn p22_a_panic_is_a_failed_attempt_and_its_text_is_in_the_dead_letter() {
    for world in World::both().await {
        world.script.fail("mail k/0", Fault::Panic);
        world.send("mail", ["k/0", "k/1"]).await;
        let quick = Policy::patient().backoff(Duration::from_millis(10), Duration::from_millis(50));
        let consumer = world.consumer(Waiting::new()).policy(&quick);
        let running = Running::start(world.service(consumer.on("mail", mail)));
        world.until_applied("mail k/1", 1).await;
        running.stop().await;
        assert_eq!(
            world.letters().await,
            ["mails: the handler panicked: no price for mail k/0"]
        );
        assert_eq!(world.script.count("mail k/0"), 5);
    }
}

#[super::only_on(sqlite)]
#[tokio::test]
async fn p22_a_handler_that_holds_the_only_writer_for_long_is_named() {
    let world = World::new().await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", ["a"]).await;
    let running = world.start();
    until("the finding", async || {
        let findings = running.monitor.health().findings.concat();
        findings.contains("`mail` has kept its transaction open")
    })
    .await;
    world.script.fix();
    world.finish([running]).await;
}

#[super::only_on(postgres)]
#[tokio::test]
async fn p23_the_server_ends_the_wait_for_a_locked_table_of_finished_messages() {
    let world = World::new().await;
    let service = world.short_form().keep_finished(Duration::from_hours(1));
    let running = Running::start(service.on("mail", mail));
    world.send("mail", ["before"]).await;
    world.until_waiting(&[]).await;
    let observer = world.fixture.pool(2).await;
    let mut lock = observer.begin().await.unwrap();
    sqlx::raw_sql("LOCK idem_finished").execute(&mut *lock).await.unwrap();

    world.send("mail", ["locked"]).await;
    let waits = async || -> Vec<String> {
        let select = "SELECT concat(pid, ' ', virtualtransaction) FROM pg_locks \
            WHERE relation = 'idem_finished'::regclass AND NOT granted";
        sqlx::query_scalar(select).fetch_all(&observer).await.unwrap()
    };
    let mut first = None;
    until("the wait", async || {
        first = waits().await.pop();
        first.is_some()
    })
    .await;
    let first = first.unwrap();
    until("its end", async || !waits().await.contains(&first)).await;

    lock.commit().await.unwrap();
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["mail before", "mail locked"]);
    let kept = sqlx::query_scalar("SELECT count(*) FROM idem_finished WHERE outcome = ''");
    let kept: i64 = kept.fetch_one(&observer).await.unwrap();
    assert_eq!(kept, 2);
}
