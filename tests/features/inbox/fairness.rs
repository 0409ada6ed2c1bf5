//! One handler's backlog, hang or crash does not hold up the others. SQLite has one writer, so it has none of these cases.

use std::time::Duration;

use idem::{Tx, idempotent};
use idem_consume::Limit;
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, State};
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, assert_in_order, book, mail, numbered};

/// One world without a broker, and one with. Their pools have the default size, which gives eight places.
async fn worlds() -> [World; 2] {
    let mut behind = World::with_connections(10).await;
    behind.broker = Some(InMemory::new());
    [World::with_connections(10).await, behind]
}

fn start(world: &World) -> Running {
    let service = world.short_form().on("mail", mail).on("book", book);
    Running::start(service.on("paid", mail).on("paid", book))
}

#[tokio::test]
async fn p22_a_payment_overtakes_another_handlers_backlog() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Slow);
        world.send("mail", numbered("", 400)).await;
        world.send("book", ["payment"]).await;
        let running = start(&world);
        world.until_applied("book", 1).await;
        assert!(world.script.count("mail") < 300);

        world.script.fix();
        world.finish([running]).await;
        assert_eq!(world.applied("mail").await.len(), 400);
    }
}

#[tokio::test]
async fn p22_a_payment_overtakes_a_backlog_of_few_keys_which_keep_their_order() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Slow);
        let ids = (0..200).map(|number| format!("{}/{}", number % 2, number / 2));
        world.send("mail", ids).await;
        world.send("book", ["payment"]).await;
        let running = start(&world);
        world.until_applied("book", 1).await;
        assert!(world.script.count("mail") < 100);

        world.script.fix();
        world.finish([running]).await;
        let mails = world.applied("mail").await;
        assert_eq!(mails.len(), 200);
        assert_in_order(&mails);
    }
}

#[tokio::test]
async fn p22_calls_that_never_return_leave_one_place_to_the_other_handlers() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Hang);
        world.send("mail", numbered("", 100)).await;
        let running = start(&world);
        world.until_called("mail", 7).await;
        world.send("book", numbered("", 20)).await;
        world.until_applied("book", 20).await;
        assert_eq!(world.script.count("mail"), 7);

        world.script.fix();
        world.finish([running]).await;
        assert_eq!(world.applied("mail").await.len(), 100);
    }
}

#[tokio::test]
async fn p22_a_handler_gets_its_messages_while_another_handler_of_the_same_messages_hangs() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Hang);
        world.send("paid", numbered("", 80)).await;
        let running = Running::start(world.short_form().on_lagging("paid", mail).on("paid", book));
        world.until_applied("book", 80).await;

        world.script.fix();
        world.finish([running]).await;
        assert_eq!([world.script.count("mail"), world.script.count("book")], [80, 80]);
    }
}

#[tokio::test]
async fn p22_a_failed_call_is_retried_while_another_call_for_its_message_hangs() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Hang);
        world.script.fail("book", Fault::Outage);
        world.send("paid", ["a"]).await;
        let running = Running::start(world.short_form().on_lagging("paid", mail).on("paid", book));
        world.until_called("book", 1).await;
        world.script.fix_only("book");
        world.until_applied("book", 1).await;

        world.script.fix();
        world.finish([running]).await;
        assert_eq!(world.applied("").await, ["book a", "mail a"]);
    }
}

/// The limit has room for all calls, but the pool has not.
#[tokio::test]
async fn p22_calls_that_hang_under_a_limit_above_the_pools_size_leave_a_connection_to_the_other_handlers() {
    let world = World::with_connections(10).await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", numbered("", 30)).await;
    let consumer = world.consumer(Waiting::new()).limit(&Limit::new(50));
    let running = Running::start(world.service(consumer.on("mail", mail).on("book", book)));
    world.until_called("mail", 7).await;
    world.send("book", numbered("", 5)).await;
    world.until_applied("book", 5).await;

    world.script.fix();
    world.finish([running]).await;
}

#[tokio::test]
async fn p22_a_handler_whose_calls_are_all_stuck_while_its_messages_wait_is_a_stall_under_its_name() {
    let world = World::with_connections(10).await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", numbered("", 20)).await;
    let consumer = world.consumer(Waiting::new()).stall_after(Duration::from_secs(2));
    let running = Running::start(world.service(consumer.on("mail", mail).on("book", book)));
    running.until_health_says("`mail` is stuck").await;

    // The other handler's progress does not hide the stall.
    world.send("book", ["a"]).await;
    world.until_applied("book", 1).await;
    assert!(running.monitor.health().to_string().contains("`mail` is stuck"));

    world.script.fix();
    world.finish([running]).await;
}

/// The message arrives before the consumer has first asked for the backlog.
#[tokio::test]
async fn p22_a_long_call_that_begins_at_startup_leaves_the_service_healthy() {
    let mut world = World::with_connections(10).await;
    world.broker = Some(InMemory::new());
    world.script.fail("mail", Fault::Hang);
    world.send("mail", ["long"]).await;
    let consumer = world.consumer(Waiting::new()).stall_after(Duration::from_secs(2));
    let running = Running::start(world.service(consumer.on("mail", mail).on("book", book)));
    until("a long call in a healthy service", async || {
        let health = running.monitor.health();
        let mut waits = health.parts.iter().filter_map(|part| part.wait.as_ref());
        health.is_healthy() && waits.any(|wait| wait.reason.contains("is still in its handler, `mail`"))
    })
    .await;

    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.applied("").await, ["mail long"]);
}

#[tokio::test]
async fn p22_a_message_that_may_have_crashed_a_process_stops_nobody_beside_a_long_call() {
    let world = World::with_connections(10).await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", ["long"]).await;
    let running = start(&world);
    world.until_called("mail", 1).await;

    // A process has started the message, and has recorded no end.
    let started = "INSERT INTO idem_attempts (consumer, message_id, version, failures, crashes, run, first_at, last_at) \
        VALUES ('books', 'suspect', '-', 0, 0, 17, 0, 0)";
    world.execute(started).await;
    let mut tx = world.pool.begin().await.unwrap();
    let event = idem::Event::new("book", &());
    world.inbox.send(&mut tx, "suspect", event).await.unwrap();
    let redeliver = sqlx::raw_sql("UPDATE idem_inbox SET is_redelivered = 1 WHERE message_id = 'suspect'");
    redeliver.execute(&mut *tx).await.unwrap();
    tx.commit().await.unwrap();

    world.until_applied("book suspect", 1).await;
    world.send("book", ["next"]).await;
    world.until_applied("book next", 1).await;
    world.script.fix();
    world.finish([running]).await;
}

#[idempotent(key = "id.0", consumer = "imports", each = "id in ids")]
async fn import(tx: &mut Tx<'_, Db>, ids: Vec<MessageId>, State(script): State<Script>) -> anyhow::Result<()> {
    for MessageId(id) in ids {
        script.perform(tx, format!("import {id}")).await?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "counts", coalesce)]
async fn count(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("count {id}")).await
}

#[tokio::test]
async fn p22_batches_and_groups_that_never_end_leave_a_connection_to_the_other_handlers() {
    for handler in ["import", "count"] {
        let world = World::with_connections(10).await;
        world.script.fail(handler, Fault::Hang);
        let service = world.short_form().on("import", import).on("count", count);
        let running = Running::start(service.on("book", book));
        for id in numbered("", 7) {
            let calls = world.script.count(handler);
            world.send(handler, [id]).await;
            world.until_called(handler, calls + 1).await;
        }
        world.send(handler, numbered("more-", 30)).await;
        world.send("book", numbered("", 20)).await;
        world.until_applied("book", 20).await;

        world.script.fix();
        world.finish([running]).await;
        assert_eq!(world.applied(handler).await.len(), 37);
    }
}

#[tokio::test]
async fn p22_a_replay_overtakes_another_handlers_slow_replays_unless_one_of_those_has_its_key() {
    let world = World::with_connections(10).await;
    world.script.fail("", Fault::Permanent);
    let service = || world.short_form().on("mail", mail).on("book", book);
    let running = Running::start(service().replay_every(Duration::from_millis(50)));
    let messages = [
        ("mail", "ann/0"),
        ("mail", "bob/0"),
        ("book", "eve/0"),
        ("book", "bob/1"),
    ];
    for (earlier, (topic, id)) in messages.into_iter().enumerate() {
        world.send(topic, [id]).await;
        until("the letter", async || world.letters().await.len() > earlier).await;
    }

    world.script.fix();
    world.script.fail("mail", Fault::Hang);
    let all = idem::failures::Filter::all();
    idem::DeadLetters::new(&world.pool).replay(&all).await.unwrap();
    world.until_applied("book eve/0", 1).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    world.script.fix();
    until("the replays", async || world.letters().await.is_empty()).await;
    world.finish([running]).await;
    let applied = world.applied("").await;
    assert_eq!(applied, ["book eve/0", "mail ann/0", "mail bob/0", "book bob/1"]);
}
