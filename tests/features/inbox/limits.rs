//! Rates, limits and delays keep calls apart.

use std::time::{Duration, Instant};

use idem_consume::Limit;
use idem_consume::inbox::Waiting;
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::world::{Fault, Running, World, book, mail, numbered};

#[tokio::test]
async fn a_consumers_rate_also_spaces_the_calls_of_a_second_handler_that_catches_up() {
    let mut world = World::with_connections(10).await;
    world.broker = Some(InMemory::new());
    world.script.fail("mail", Fault::Hang);
    world.send("paid", numbered("", 12)).await;
    let consumer = world.consumer(Waiting::new()).rate(10, Duration::from_secs(1));
    let service = world.service(consumer.on("paid", book).on("paid", mail));
    let running = Running::start(service.limit_of(mail, 1));
    world.until_applied("book", 12).await;

    let fixed_at = Instant::now();
    world.script.fix();
    world.until_applied("mail", 12).await;
    assert!(fixed_at.elapsed() > Duration::from_millis(900));
    world.finish([running]).await;
}

#[tokio::test]
async fn retry_after_holds_the_whole_handler_once_three_new_messages_in_a_row_are_refused() {
    let world = World::new().await;
    world.script.fail("mail refused", Fault::RateLimited);
    let running = world.start();
    for (earlier, id) in ["refused-a", "sent", "refused-b", "refused-c", "refused-d"]
        .into_iter()
        .enumerate()
    {
        world.send("mail", [id]).await;
        world.until_called("mail", earlier + 1).await;
        until("the end of the call", async || {
            world.entries().await.iter().all(|entry| entry.handler.is_some())
        })
        .await;
    }

    let refused_at = Instant::now();
    world.send("mail", numbered("refused-", 8)).await;
    sleep(Duration::from_secs(2)).await;
    let calls = world.script.count("mail");
    assert!(calls == 5 || refused_at.elapsed() > Duration::from_secs(20), "{calls}");
    running.stop().await;
}

#[tokio::test]
async fn under_a_limit_of_one_calls_start_in_the_order_in_which_their_messages_arrive() {
    for world in World::both().await {
        world.send("paid", ["first"]).await;
        world.send("book", numbered("", 30)).await;
        world.send("mail", ["total"]).await;
        world.script.fail("book 0", Fault::Hang);
        let consumer = world.consumer(Waiting::new()).limit(&Limit::new(1));
        let routes = consumer.on("paid", mail).on("paid", book);
        let running = Running::start(world.service(routes.on("book", book).on("mail", mail)));

        // Give the others time to move to the inbox, which they must not do.
        world.until_called("book 0", 1).await;
        sleep(Duration::from_millis(700)).await;
        world.script.fix();
        world.finish([running]).await;
        let mut expected = vec!["mail first".to_owned(), "book first".to_owned()];
        expected.extend(numbered("book ", 30));
        expected.push("mail total".to_owned());
        assert_eq!(world.applied("").await, expected);
    }
}

#[tokio::test]
async fn under_a_limit_of_one_neither_a_retry_nor_a_rate_holds_up_another_key() {
    for world in World::both().await {
        world.script.fail("book failing", Fault::Later);
        world.send("book", ["failing"]).await;
        world.send("mail", numbered("", 20)).await;
        world.send("book", ["payment"]).await;
        let service = world.short_form().on("book", book).on("mail", mail).limit(1);
        let running = Running::start(service.rate_of(mail, 1, Duration::from_hours(1)));
        world.until_applied("book payment", 1).await;
        running.stop().await;
    }
}

#[tokio::test]
async fn two_messages_that_may_have_crashed_a_process_never_run_together() {
    let world = World::with_connections(10).await;
    world.script.fail("mail", Fault::Hang);
    world.send("mail", ["a", "b"]).await;

    // A process has started both messages, and has recorded no end.
    let crash = "INSERT INTO idem_attempts (consumer, message_id, version, failures, crashes, run, first_at, last_at) \
        VALUES ('mails', 'a', '-', 0, 1, 17, 0, 0), ('mails', 'b', '-', 0, 1, 18, 0, 0); \
        UPDATE idem_inbox SET is_redelivered = 1";
    world.execute(crash).await;
    let running = world.start();
    world.until_called("mail", 1).await;
    world.send("book", ["payment"]).await;
    world.until_applied("book", 1).await;
    sleep(Duration::from_millis(1500)).await;
    assert_eq!(world.script.count("mail"), 1);

    world.script.fix();
    world.finish([running]).await;
}
