//! P18: startup refuses a queue that cannot keep an order, and the lines that it offers work as they are.

use std::time::Duration;

use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id, Order};
use idem_consume_tests::Kind;
use idem_tests::own::RabbitMq as Node;
use lapin::BasicProperties;
use lapin::options::BasicPublishOptions;
use lapin::types::{AMQPValue, FieldTable};
use tokio::task::block_in_place;

use super::order::{Replicas, bare_service, consume, refusal};
use crate::stage::{Rabbit, World, until};

type Arguments = Vec<(&'static str, AMQPValue)>;

fn text(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}

fn quorum(limit: i32) -> Arguments {
    vec![
        ("x-queue-type", text("quorum")),
        ("x-single-active-consumer", true.into()),
        ("x-delivery-limit", limit.into()),
    ]
}

/// Arguments that idem knows nothing about.
fn with_extras(mut arguments: Arguments) -> Arguments {
    arguments.push(("x-dead-letter-exchange", text("it's 'dead'")));
    arguments.push(("x-max-length", 1_000_000.into()));
    arguments.push(("x-message-ttl", (1_i64 << 33).into()));
    arguments
}

async fn refusal_of(world: &World, queue: Queue) -> Option<String> {
    refusal(bare_service(world).await.broker(queue, Id::Event)).await
}

/// Runs a service on this queue until it has handled an event that was sent to the queue's binding.
async fn assert_receives(world: &World, queue: Queue) {
    let service = bare_service(world).await.broker(queue, Id::Event);
    let monitor = service.monitor();
    let handled = async {
        until("the start", async || monitor.health().is_healthy()).await;
        let mut headers = FieldTable::default();
        headers.insert("message-id".into(), text("1"));
        headers.insert("event-name".into(), text("counted"));
        let properties = BasicProperties::default()
            .with_message_id("1".into())
            .with_headers(headers);
        let key = world.setup.name.as_str().into();
        let channel = &world.rabbit().channel;
        let published = channel.basic_publish(
            "amq.direct".into(),
            key,
            BasicPublishOptions::default(),
            b"1",
            properties,
        );
        published.await.unwrap().await.unwrap();
        until("the event", async || world.effects().await == ["1"]).await;
    };
    service.run_until(handled).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_ones_own_queue_that_cannot_keep_an_order_is_refused_and_the_offered_one_works() {
    let switched_off = vec![("x-single-active-consumer", false.into())];
    for (arguments, reason) in [
        (vec![], "has no single active consumer"),
        (with_extras(switched_off), "has no single active consumer"),
        (vec![("x-max-priority", 5.into())], "has no single active consumer"),
        (vec![("x-queue-type", text("quorum"))], "has no single active consumer"),
        (quorum(5), "`x-delivery-limit = 5`"),
        (with_extras(quorum(20)), "`x-delivery-limit = 20`"),
    ] {
        let world = World::new(Kind::Rabbit).await;
        let name = world.setup.name.as_str();
        let queue = |queue: &str| {
            let queue = Queue::new(Rabbit::url(), queue).bind("amq.direct", name);
            queue.single_active_consumer().delivery_limit(10_000)
        };
        world.rabbit().create("", &arguments).await;
        let said = refusal_of(&world, queue(name)).await.expect(reason);
        for part in [
            reason,
            r#"`{"x-queue-type": "quorum", "x-single-active-consumer": true, "x-delivery-limit": 10000}`"#,
            &format!(
                r#"`Queue::new(url, "{name}-ordered").bind("amq.direct", "{name}").single_active_consumer().delivery_limit(10000)`"#
            ),
        ] {
            assert!(said.contains(part), "{said}");
        }

        let unordered = Consumer::new("consumers-rabbitmq", queue(name), Id::Event).order(Order::Any);
        assert_eq!(refusal(bare_service(&world).await.broker_with(unordered)).await, None);

        let new = Rabbit::new(&format!("{name}-ordered")).await;
        new.create("", &quorum(10_000)).await;
        assert_receives(&world, queue(&format!("{name}-ordered"))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_waiving_the_order_does_not_hide_a_low_delivery_limit() {
    let world = World::new(Kind::Rabbit).await;
    let arguments = [("x-queue-type", text("quorum")), ("x-delivery-limit", 2.into())];
    world.rabbit().create("", &arguments).await;
    let queue = Queue::new(Rabbit::url(), &world.setup.name).single_active_consumer();
    let service = bare_service(&world).await.broker(queue, Id::Event).waive("order");
    let said = refusal(service).await.unwrap();
    assert!(said.contains("error [loss]"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_ones_own_queue_that_keeps_an_order_starts_without_a_stated_limit() {
    let classic = vec![("x-single-active-consumer", true.into())];
    for arguments in [with_extras(classic), quorum(21), with_extras(quorum(1000))] {
        let world = World::new(Kind::Rabbit).await;
        world.rabbit().create("", &arguments).await;
        let queue = Queue::new(Rabbit::url(), &world.setup.name).single_active_consumer();
        assert_eq!(refusal_of(&world, queue).await, None, "{arguments:?}");
    }
}

/// RabbitMQ cuts its answer off after 255 bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_queue_whose_arguments_cannot_be_read_is_taken_as_the_program_describes_it() {
    let world = World::new(Kind::Rabbit).await;
    let name = format!("{}{}", world.setup.name, "-long".repeat(36));
    let long = Rabbit::new(&name).await;
    long.create("", &with_extras(quorum(1000))).await;
    let queue = Queue::new(Rabbit::url(), name).single_active_consumer();
    assert_eq!(refusal_of(&world, queue.delivery_limit(1000)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_without_the_permission_to_configure_a_queue_is_taken_as_the_program_describes_it() {
    let node = block_in_place(Node::start);
    let world = World::new(Kind::Rabbit).await;
    let rabbit = Rabbit::at(&node.url(), &world.setup.name).await;
    rabbit.create("", &quorum(1000)).await;
    block_in_place(|| node.control(&["set_permissions", "guest", "^$", ".*", ".*"]));

    let queue = || Queue::new(node.url(), &world.setup.name).single_active_consumer();
    let said = refusal_of(&world, queue()).await.unwrap();
    assert!(said.contains("`.delivery_limit(10_000)`"), "{said}");
    assert_eq!(refusal_of(&world, queue().delivery_limit(10_000)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_the_queue_that_is_offered_in_place_of_a_declared_one_has_its_bindings_and_its_ttl() {
    let world = World::new(Kind::Rabbit).await;
    let name = world.setup.name.as_str();
    let queue = |queue: &str| {
        let queue = Queue::new(Rabbit::url(), queue).declare().bind("amq.direct", name);
        queue.ttl(Duration::from_hours(7 * 24))
    };
    let said = refusal_of(&world, queue(name)).await.unwrap();
    let offered = format!(
        r#"`Queue::new(url, "{name}-ordered").declare().bind("amq.direct", "{name}").ttl(Duration::from_secs(604800)).single_active_consumer()`"#
    );
    assert!(said.contains(&offered), "{said}");

    let _new = Rabbit::new(&format!("{name}-ordered")).await;
    assert_receives(&world, queue(&format!("{name}-ordered")).single_active_consumer()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_the_refusal_of_a_low_max_deliver_offers_a_consumer_with_the_sources_name() {
    let mut world = World::new(Kind::Nats).await;
    world.setup.delivery_limit = 8;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let said = refusal(Replicas::default().service(&world).await).await.unwrap();
    let offered = r#"`Consumer::new("consumers-nats", queue, Id::Event).order(Order::Any)`"#;
    assert!(said.contains(offered), "{said}");

    let consumer = Consumer::new("consumers-nats", world.setup.nats(), Id::Event).order(Order::Any);
    let service = bare_service(&world).await.broker_with(consumer);
    let monitor = service.monitor();
    let handled = async {
        until("the start", async || monitor.health().is_healthy()).await;
        consume(&world, 0..3).await;
    };
    Box::pin(service.run_until(handled)).await.unwrap();
}
