//! Who waits for a slow handler, and who does not. SQLite has one writer, so it has none of these cases.

use std::time::Duration;

use idem_consume::inbox::Waiting;
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::world::{Fault, Running, World, book, mail, numbered};

async fn until_warned(running: &Running) {
    let names_remedy = |finding: &String| finding.contains("`book` is slow") && finding.contains("on_lagging");
    until("the warning", async || {
        running.monitor.health().findings.iter().any(names_remedy)
    })
    .await;
}

#[tokio::test]
async fn p19_handlers_run_in_the_order_of_the_routes_that_match() {
    for world in World::both().await {
        world.send("paid", ["ann/0"]).await;
        world.send("signed_up", ["ann/1"]).await;
        let service = world.short_form().on("signed_up", mail).on("#", book).on("paid", mail);
        let running = Running::start(service);
        world.until_applied("", 4).await;
        world.finish([running]).await;
        assert_eq!(
            world.applied("").await,
            ["book ann/0", "mail ann/0", "mail ann/1", "book ann/1"]
        );
    }
}

#[tokio::test]
async fn p19_a_call_within_the_services_timeout_is_waited_for_and_warned_of_while_it_runs() {
    let world = World::with_connections(10).await;
    world.script.fail("book", Fault::Hang);
    world.send("paid", numbered("", 14)).await;
    let consumer = world.consumer(Waiting::new()).stall_after(Duration::from_secs(1));
    let service = world.service(consumer.on("paid", book).on("paid", mail));
    let running = Running::start(service.timeout(Duration::from_mins(10)));
    world.until_called("book", 7).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.script.count("mail"), 0);
    until_warned(&running).await;
    world.script.fix();
    world.finish([running]).await;
}

#[tokio::test]
async fn p22_timeouts_that_count_as_an_outage_wait_in_the_inbox_and_pause_only_their_handler() {
    let world = World::with_connections(10).await;
    world.script.fail("book", Fault::Hang);
    world.send("book", numbered("", 12)).await;
    let service = world.short_form().on("book", book).on("mail", mail).limit_of(book, 2);
    let running = Running::start(service.timeout(Duration::from_millis(500)));
    // Only the handler's own outage moves a message to the inbox without calling it.
    until("a message that waits for the outage without a call", async || {
        let mut entries = world.entries().await;
        entries.retain(|entry| entry.state == idem::inbox::State::Outage);
        entries
            .iter()
            .any(|entry| world.script.count(&format!("book {}", entry.id)) == 0)
    })
    .await;
    world.send("mail", ["a"]).await;
    world.until_applied("mail", 1).await;
    world.script.fix();
    running.stop().await;
}

/// Starts a service whose first handler hangs, and waits until 13 messages have moved to the inbox as copies.
async fn with_waiting_copies() -> (World, Running) {
    let world = World::with_connections(10).await;
    world.script.fail("book", Fault::Hang);
    world.send("paid", numbered("", 20)).await;
    let routes = world.consumer(Waiting::new()).on("paid", book).on("paid", mail);
    let running = Running::start(world.service(routes));
    until("the copies", async || mails(&world).await.len() == 13).await;
    (world, running)
}

async fn mails(world: &World) -> Vec<idem::inbox::Entry> {
    let mut entries = world.entries().await;
    entries.retain(|entry| entry.handler.as_deref() == Some("mails"));
    entries
}

#[tokio::test]
async fn p19_a_slow_handler_is_warned_of_if_its_messages_wait_as_copies() {
    let (world, running) = with_waiting_copies().await;
    world.script.fix();
    world.script.fail("book", Fault::Slow);
    until_warned(&running).await;
    world.finish([running]).await;
}

#[tokio::test]
async fn p23_copies_that_wait_for_an_earlier_handler_are_not_rewritten_and_go_even_if_nobody_wakes_them() {
    let (world, running) = with_waiting_copies().await;
    let before = mails(&world).await;
    sleep(Duration::from_secs(3)).await;
    assert_eq!(mails(&world).await, before);

    // A process has settled two of the earlier copies, and has died before it could wake their siblings.
    let of = |index: usize| format!("WHERE handler = 'books' AND message_id = '{}'", before[index].id);
    world.execute(&format!("DELETE FROM idem_inbox {}", of(11))).await;
    world
        .execute(&format!("UPDATE idem_inbox SET state = 'failed' {}", of(12)))
        .await;
    world.until_applied("mail", 2).await;
    assert_eq!(world.script.count("mail"), 2);
    world.script.fix();
    world.finish([running]).await;
}

#[tokio::test]
async fn p22_a_lagging_handler_leaves_one_of_three_places_to_the_others() {
    for world in World::both().await {
        world.script.fail("mail", Fault::Hang);
        world.send("mail", numbered("", 6)).await;
        let running = Running::start(world.short_form().on("book", book).on_lagging("mail", mail));
        world.until_called("mail", 2).await;
        world.send("book", ["payment"]).await;
        world.until_applied("book", 1).await;
        world.script.fix();
        world.finish([running]).await;
    }
}

fn start_with_one_place(world: &World) -> Running {
    Running::start(world.short_form().on("book", book).on_lagging("mail", mail).limit(1))
}

#[tokio::test]
async fn p22_under_a_limit_of_one_other_handlers_pass_a_lagging_backlog_in_their_order() {
    let without_keys = numbered("", 200);
    let with_keys = (0..200).map(|number| format!("{number}/mail")).collect();
    for ids in [without_keys, with_keys] {
        let world = World::new().await;
        world.script.fail("mail", Fault::Slow);
        world.send("mail", ids).await;
        world.send("book", numbered("", 3)).await;
        let running = start_with_one_place(&world);
        world.until_applied("book", 3).await;
        assert!(world.script.count("mail") < 150);
        assert_eq!(world.applied("book").await, numbered("book ", 3));
        running.stop().await;
    }
}

#[tokio::test]
async fn p22_under_a_limit_of_one_a_payment_passes_the_lagging_mails_in_the_prefetch() {
    for world in World::both().await {
        world.script.fail("mail", Fault::Slow);
        world.send("mail", numbered("", 7)).await;
        world.send("book", ["payment"]).await;
        let running = start_with_one_place(&world);
        world.until_applied("", 8).await;
        world.finish([running]).await;
        assert_eq!(world.applied("").await.last(), numbered("mail ", 7).last());
    }
}

#[tokio::test]
async fn p17_under_a_limit_of_one_a_lagging_backlog_keeps_its_own_order() {
    for world in World::both().await {
        world.script.fail("mail", Fault::Slow);
        world.send("mail", numbered("", 30)).await;
        let running = start_with_one_place(&world);
        world.until_applied("mail", 10).await;
        world.script.fix();
        world.until_applied("mail", 30).await;
        world.finish([running]).await;
        assert_eq!(world.applied("mail").await, numbered("mail ", 30));
    }
}

#[tokio::test]
async fn p22_under_a_limit_of_one_a_payment_passes_paced_mails_before_they_have_all_become_copies() {
    let world = World::new().await;
    world.send("mail", numbered("", 2000)).await;
    world.send("book", ["payment"]).await;
    let service = world.short_form().on("book", book).on("mail", mail).limit(1);
    let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
    world.until_applied("book", 1).await;
    running.stop().await;

    let copies = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM idem_inbox WHERE handler = 'mails'");
    assert!(copies.fetch_one(&world.pool).await.unwrap() < 1900);
}

#[tokio::test]
async fn p16_a_timeout_that_takes_longer_to_record_than_the_handler_may_run_counts_as_an_attempt() {
    let world = World::new().await;
    world.script.fail("book", Fault::Hang);
    let running = Running::start(world.short_form().on("book", book).timeout(Duration::from_millis(500)));
    until("the start", async || running.monitor.health().is_healthy()).await;

    // The failure cannot be recorded while this row is uncommitted.
    let mut tx = world.pool.begin().await.unwrap();
    let rival = "INSERT INTO idem_attempts (consumer, message_id, version, failures, crashes, first_at, last_at) \
        VALUES ('books', 'a', '-', 0, 0, 0, 0)";
    sqlx::raw_sql(rival).execute(&mut *tx).await.unwrap();
    world.send("book", ["a"]).await;
    world.until_called("book", 1).await;
    sleep(Duration::from_millis(1500)).await;
    let states: Vec<_> = world.entries().await.iter().map(|entry| entry.state).collect();
    assert_eq!(states, [idem::inbox::State::Taken]);
    tx.rollback().await.unwrap();
    world.until_waiting(&[("a", idem::inbox::State::Failed)]).await;
    world.script.fix();
    running.stop().await;
}
