//! A consumer with routes of its own has the same defaults as the routes of `Service::on`.

use idem::inbox::State as Waits;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order};
use idem_tests::consuming::until;

use super::world::{Fault, Running, World, assert_in_order, book};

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

/// During a deploy, the old replicas would let a key's later messages overtake the one in the inbox.
#[tokio::test]
async fn p17_a_router_that_has_an_order_and_no_inbox_keeps_its_messages_at_the_broker() {
    let world = World::new().await;
    let broker = InMemory::new();
    world.script.fail("book", Fault::Outage);
    broker.publish_to("paid", "a", &[("event-key", b"k")], "{}");
    let consumer = Consumer::new("events", broker.clone(), Id::Producer).order(Order::EventKey);
    let running = Running::start(world.service(consumer.on("paid", book)));
    world.until_called("book", 2).await;
    assert_eq!(world.entries().await.len(), 0);
    world.script.fix();
    broker.settled().await;
    world.finish([running]).await;
}
