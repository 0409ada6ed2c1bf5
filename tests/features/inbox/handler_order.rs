//! A message's handlers run one after the other, in the order of their routes, and nobody waits for a lagging handler.
//! The compatibility suite runs these cases too. SQLite has one writer, so it has none of them.

use std::time::Duration;

use idem::{Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, Router, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order};
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::Db;
use super::world::{Fault, Running, Script, World, assert_in_order, book, mail, numbered};

/// One world without a broker, and one with. Each has eight places.
async fn worlds() -> [World; 2] {
    let mut behind = World::with_connections(10).await;
    behind.broker = Some(InMemory::new());
    [World::with_connections(10).await, behind]
}

fn book_then_mail(world: &World, consumer: Consumer) -> Running {
    Running::start(world.service(consumer.on("paid", book).on("paid", mail)))
}

async fn until_copies(world: &World, handler: &str, count: usize) {
    until(&format!("{count} copies for `{handler}`"), async || {
        let entries = world.entries().await;
        let copies = entries.iter().filter(|entry| entry.handler.as_deref() == Some(handler));
        copies.count() >= count
    })
    .await;
}

async fn assert_each_mail_follows_its_booking(world: &World, ids: &[String]) {
    let applied = world.applied("").await;
    assert_eq!(applied.len(), 2 * ids.len());
    let position = |call: String| applied.iter().position(|other| *other == call).unwrap();
    for id in ids {
        let is_in_order = position(format!("book {id}")) < position(format!("mail {id}"));
        assert!(is_in_order, "{id} in {applied:?}");
    }
}

#[tokio::test]
async fn p19_the_next_handler_waits_for_a_slow_one_in_three_replicas_even_if_the_message_moves_to_the_inbox() {
    let keyed: Vec<String> = (0..40)
        .map(|number| format!("{}/{}", number % 20, number / 20))
        .collect();
    for (world, ids) in worlds().await.into_iter().zip([keyed, numbered("", 40)]) {
        world.script.fail("book", Fault::Hang);
        world.send("paid", &ids).await;
        let start = || book_then_mail(&world, world.consumer(Waiting::new()));
        let first = start();
        until_copies(&world, "mails", 10).await;
        let others = [start(), start()];

        // The copies for `mail` become due meanwhile.
        sleep(Duration::from_millis(1500)).await;
        assert_eq!(world.script.count("mail"), 0);
        world.script.fix();
        world.finish(others.into_iter().chain([first])).await;
        assert_each_mail_follows_its_booking(&world, &ids).await;
    }
}

#[tokio::test]
async fn p19_without_an_inbox_the_next_handler_waits_for_a_slow_one_and_a_warning_names_on_lagging() {
    let world = World::with_connections(10).await;
    let broker = InMemory::new();
    let ids = numbered("", 20);
    for id in &ids {
        broker.publish_to("paid", id, &[], "{}");
    }
    world.script.fail("book", Fault::Slow);
    let routes = Consumer::new("billing", broker.clone(), Id::Producer)
        .wait_at_broker()
        .on("paid", book);
    let running = Running::start(world.service(routes.on("paid", mail)));
    broker.settled().await;
    assert_each_mail_follows_its_booking(&world, &ids).await;

    let mut findings = running.monitor.health().findings;
    findings.retain(|finding| finding.contains("`book` is slow") && finding.contains("on_lagging"));
    assert_eq!(findings.len(), 1);
    running.stop().await;
}

#[tokio::test]
async fn p17_a_handler_that_has_failed_or_waits_behind_its_failed_message_lets_the_next_one_go() {
    for world in worlds().await {
        world.script.fail("book", Fault::Later);
        world.send("paid", ["ann/0", "ann/1", "ann/2", "keyless"]).await;
        let running = book_then_mail(&world, world.consumer(Waiting::new()));
        world.until_applied("mail", 4).await;
        running.stop().await;
        assert_eq!(world.script.count("book"), 2);
    }
}

#[tokio::test]
async fn p17_a_handler_that_is_stuck_lets_the_next_one_go() {
    let world = World::with_connections(10).await;
    world.script.fail("book", Fault::Hang);
    world.send("paid", numbered("", 20)).await;
    let consumer = world.consumer(Waiting::new()).stall_after(Duration::from_secs(1));
    let running = book_then_mail(&world, consumer);
    world.until_applied("mail", 20).await;
    world.script.fix();
    world.finish([running]).await;
    assert_eq!(world.script.count("book"), 20);
}

#[tokio::test]
async fn p17_a_handler_that_waits_for_its_own_rate_lets_the_next_one_go_and_startup_says_so() {
    for world in worlds().await {
        world.send("paid", numbered("", 20)).await;
        let service = world.short_form().on("paid", mail).on("paid", book);
        let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
        world.until_applied("book", 20).await;
        let findings = running.monitor.health().findings.concat();
        assert!(findings.contains("`book` does not wait for `mail`"), "{findings}");
        running.stop().await;
        assert_eq!(world.script.count("mail"), 1);
    }
}

#[tokio::test]
async fn p22_a_lagging_call_that_runs_long_holds_up_no_later_message_of_its_key_and_is_not_restarted() {
    for world in worlds().await {
        world.script.fail("mail", Fault::Hang);
        world.send("paid", numbered("ann/", 4)).await;
        let start = || {
            let consumer = world.consumer(Waiting::new().lease(Duration::from_secs(3)));
            Running::start(world.service(consumer.on_lagging("paid", mail).on("paid", book)))
        };
        let replicas = [start(), start(), start()];
        world.until_applied("book", 4).await;
        until_copies(&world, "mails", 4).await;

        world.script.fix();
        world.finish(replicas).await;
        assert_eq!(world.script.count("mail"), 4);
        assert_in_order(&world.applied("").await);
    }
}

#[tokio::test]
async fn p19_a_lagging_call_that_fails_after_its_message_was_acknowledged_is_retried_in_its_keys_order() {
    let world = World::with_connections(10).await;
    world.script.fail("mail ann/0", Fault::Hang);
    world.script.fail("mail", Fault::Later);
    world.send("paid", numbered("ann/", 2)).await;
    let running = Running::start(world.short_form().on("paid", book).on_lagging("paid", mail));
    world.until_applied("book", 2).await;
    world.script.fix_only("mail ann/0");
    until("the failure", async || {
        let entries = world.entries().await;
        entries.iter().any(|entry| entry.id == "ann/0" && entry.attempt == 2)
    })
    .await;
    assert_eq!(world.script.count("mail"), 1);

    world.script.fix();
    world
        .execute("UPDATE idem_inbox SET due_at = 0 WHERE leased_by = 0")
        .await;
    world.finish([running]).await;
    assert_eq!(world.applied("mail").await, ["mail ann/0", "mail ann/1"]);
}

#[tokio::test]
async fn p22_a_lagging_call_that_waits_for_its_rate_holds_up_no_later_message_of_its_key() {
    for world in worlds().await {
        world
            .send("mail", numbered("", 30).iter().map(|key| format!("{key}/0")))
            .await;
        world.send("book", ["1/1", "29/1"]).await;
        let service = world.short_form().on("book", book).on_lagging("mail", mail);
        let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
        world.until_applied("book", 2).await;
        running.stop().await;
    }
}

#[idempotent(key = "id.0", consumer = "tallies", each = "id in ids", retain = "forever")]
async fn tally(tx: &mut Tx<'_, Db>, ids: Vec<MessageId>, State(script): State<Script>) -> anyhow::Result<()> {
    for MessageId(id) in ids {
        script.perform(tx, format!("tally {id}")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p22_a_lagging_batch_that_runs_long_holds_up_no_later_message_of_its_key() {
    let mut world = World::with_connections(10).await;
    world.broker = Some(InMemory::new());
    world.script.fail("tally", Fault::Hang);
    world.send("viewed", numbered("ann/", 10)).await;
    world.send("book", ["ann/0"]).await;
    let consumer = world.consumer(Waiting::new()).order(Order::EventKey);
    let running = Running::start(world.service(consumer.on_lagging("viewed", tally).on("book", book)));
    world.until_applied("book", 1).await;

    world.script.fix();
    world.finish([running]).await;
    let applied = world.applied("").await;
    assert_eq!(applied.len(), 11);
    assert_in_order(&applied);
}

#[tokio::test]
async fn p17_waiting_copies_go_once_their_slow_first_handler_is_deployed_as_lagging_or_as_the_second() {
    let deploys: [fn(Consumer) -> Router<Db, Script>; 3] = [
        |consumer| consumer.on_lagging("paid", book).on("paid", mail),
        |consumer| consumer.on("paid", mail).on("paid", book),
        |consumer| {
            consumer
                .on("sent", book)
                .on("sent", mail)
                .on("paid", mail)
                .on("paid", book)
        },
    ];
    for routes in deploys {
        let world = World::with_connections(10).await;
        world.script.fail("book", Fault::Hang);
        world.send("paid", numbered("", 20)).await;
        // With a timeout, a slow call never counts as stuck.
        let consumer = || {
            world
                .consumer(Waiting::new())
                .timeout(Duration::from_hours(1))
                .grace(Duration::ZERO)
        };
        let before = book_then_mail(&world, consumer());
        until_copies(&world, "mails", 10).await;
        before.stop().await;
        assert_eq!(world.script.count("mail"), 0);

        let after = Running::start(world.service(routes(consumer())));
        world.until_applied("mail", 20).await;
        after.stop().await;
    }
}

#[tokio::test]
async fn p22_copies_that_have_only_waited_for_a_place_may_use_all_places_but_the_kept_one() {
    let world = World::with_connections(10).await;
    world.script.fail("book first", Fault::Hang);
    world.script.fail("book second", Fault::Hang);
    let running = book_then_mail(&world, world.consumer(Waiting::new()).timeout(Duration::from_hours(1)));
    world.send("paid", numbered("first", 7)).await;
    world.until_called("book first", 7).await;
    world.send("paid", numbered("second", 7)).await;
    until_copies(&world, "books", 7).await;

    world.script.fix_only("book first");
    world.until_called("book second", 7).await;
    world.script.fix();
    world.finish([running]).await;
}
