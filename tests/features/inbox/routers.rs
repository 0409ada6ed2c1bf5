//! A consumer with routes of its own has the same defaults as the routes of `Service::on`.

use idem::inbox::State as Waits;
use idem_consume::inbox::Waiting;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order, Service};
use idem_tests::consuming::until;

use super::world::{Fault, Running, World, assert_in_order, book, end, mail};

#[tokio::test]
async fn p19_a_routers_failed_message_waits_in_the_inbox_and_is_retried_although_its_error_is_unmarked() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("book a", Fault::Later);
    world.script.fail("book b", Fault::Refused);
    let consumer = Consumer::new("events", broker.clone(), Id::Producer);
    let running = Running::start(world.service(consumer.on("paid", book)));
    for id in ["a", "b"] {
        broker.publish_to("paid", id, &[], "{}");
    }
    until("a retry, or a dead letter", async || {
        world.script.count("book b") > 1 || !world.letters().await.is_empty()
    })
    .await;
    assert_eq!(world.letters().await, [""; 0]);
    world.script.fix_only("book b");
    world.until_waiting(&[("a", Waits::Failed)]).await;
    running.stop().await;
}

#[tokio::test]
async fn p19_a_routers_events_keep_the_order_of_their_key() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("book k/0", Fault::Slow);
    for id in ["k/0", "k/1", "k/2"] {
        broker.publish_to("paid", "", &[("message-id", id.as_bytes()), ("event-key", b"k")], "{}");
    }
    let consumer = Consumer::new("events", broker, Id::Event);
    let running = Running::start(world.service(consumer.on("paid", book)));
    world.until_applied("book", 3).await;
    world.finish([running]).await;
    assert_in_order(&world.applied("book").await);
}

#[tokio::test]
async fn p19_under_an_order_one_unmarked_error_makes_no_dead_letter_and_its_key_ends_in_the_newer_state() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("book k/0", Fault::Refused);
    for id in ["k/0", "k/1"] {
        broker.publish_to("paid", id, &[("event-key", b"k")], "{}");
    }
    let consumer = Consumer::new("events", broker, Id::Producer).order(Order::EventKey);
    let running = Running::start(world.service(consumer.on("paid", book)));
    world.until_called("book k/0", 1).await;
    world.script.fix();
    until("both messages, or a dead letter", async || {
        world.applied("book").await.len() == 2 || !world.letters().await.is_empty()
    })
    .await;
    assert_eq!(world.applied("book").await, ["book k/0", "book k/1"]);
    world.finish([running]).await;
}

#[tokio::test]
async fn p18_a_router_has_to_choose_if_the_inbox_cannot_be_used_and_the_old_waiver_names_its_successor() {
    let world = World::new().await;
    world.execute("DROP TABLE idem_inbox").await;
    let consumer = || Consumer::new("events", InMemory::new(), Id::Producer);
    let service = |consumer: Consumer| world.service(consumer.on("paid", book)).without_migrations();
    let start = async |service: Service<_, _>| {
        let monitor = service.monitor();
        let started = until("the start", async || monitor.health().is_healthy());
        service.run_until(started).await
    };
    for refused in [
        service(consumer()),
        service(consumer().wait_at_broker()).waive("wait-in-inbox"),
        service(consumer().wait_in_inbox(Waiting::new()).wait_at_broker()),
    ] {
        let error = start(refused).await.unwrap_err();
        assert!(error.to_string().contains("wait_at_broker"), "{error}");
    }
    start(service(consumer().wait_at_broker())).await.unwrap();
}

#[tokio::test]
async fn p17_a_router_that_says_so_keeps_its_messages_at_the_broker() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("book", Fault::Outage);
    broker.publish_to("paid", "a", &[("event-key", b"k")], "{}");
    let consumer = Consumer::new("events", broker.clone(), Id::Producer).order(Order::EventKey);
    let running = Running::start(world.service(consumer.wait_at_broker().on("paid", book)));
    world.until_called("book", 2).await;
    assert_eq!(world.entries().await.len(), 0);
    world.script.fix();
    broker.settled().await;
    world.finish([running]).await;
}

/// With an inbox, each of these would be retried for an hour.
#[tokio::test]
async fn p17_run_until_settled_gives_up_a_routers_unmarked_error_at_once() {
    let world = World::new().await;
    let broker = InMemory::new();
    world
        .script
        .fail("book a", Fault::Needs("INSERT INTO applied (name) VALUES (NULL)"));
    world
        .script
        .fail("book b", Fault::Needs("SELECT 1 FROM applied WHERE 1 = 0"));
    for id in ["a", "b"] {
        broker.publish_to("paid", id, &[], "{}");
    }
    let consumer = Consumer::new("events", broker.clone(), Id::Producer);
    let service = world.service(consumer.on("paid", book));
    tokio::select! {
        ended = service.run_until_settled(&broker) => ended.unwrap(),
        () = world.until_called("book", 3) => panic!("a message was retried"),
    }
    assert_eq!(world.letters().await.len(), 2);
}

#[tokio::test]
async fn p18_a_router_does_not_see_the_waiting_messages_of_another_services_router_with_its_name() {
    let world = World::new().await;
    let broker = InMemory::new();
    let consumer = |name| Consumer::new(name, broker.clone(), Id::Producer);
    world.script.fail("mail", Fault::Later);
    world.script.fail("end", Fault::Later);
    broker.publish_to("paid", "a", &[], "{}");
    let running = Running::start(world.service(consumer("orders").on("paid", mail).on("paid", end)));
    world.until_waiting(&[("a", Waits::Failed), ("a", Waits::Failed)]).await;
    running.stop().await;

    // A process has one namespace, so move what this one has recorded for `mail` to another service.
    let moved = "UPDATE idem_declarations SET record = replace(record, 'tests', 'crm') WHERE consumer = 'mails'";
    world.execute(moved).await;
    world.execute("DELETE FROM idem_processes").await;

    // The handlers are checked by name, so the finding for the service's own one comes last.
    world
        .execute("UPDATE idem_inbox SET handler = 'own' WHERE handler = 'endings'")
        .await;
    let running = Running::start(world.service(consumer("orders").on("refunded", book)));
    let findings = || running.monitor.health().findings.concat();
    until("the finding", async || findings().contains("for the handler `own`")).await;
    assert!(!findings().contains("`mails`"), "{}", findings());
    running.stop().await;
}

#[tokio::test]
async fn p18_a_waiver_that_names_no_check_gets_a_warning() {
    let world = World::new().await;
    let running = Running::start(world.short_form().on("paid", book).waive("durabilty"));
    let findings = || running.monitor.health().findings.concat();
    until("the start", async || running.monitor.health().is_healthy()).await;
    assert!(
        findings().contains(r#"`waive("durabilty")` does nothing"#),
        "{}",
        findings()
    );
    assert_eq!(findings().matches("does nothing").count(), 1);
    running.stop().await;
}
