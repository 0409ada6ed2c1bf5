//! Ways in which the broker would drop messages that nobody has handled.

use std::time::Duration;

use idem::doctor::Severity;
use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id, Order};
use idem_consume_tests::{Act, Kind};
use lapin::BasicProperties;
use lapin::options::{BasicGetOptions, BasicPublishOptions, BasicRejectOptions};
use lapin::types::AMQPValue;

use super::{Watched, text};
use crate::stage::{World, many, until};

/// More than the 20 redeliveries after which RabbitMQ 4 gives up by default.
const RETURNS: usize = 23;

async fn put(world: &World, exchange: &str, key: &str, id: &str) {
    let options = BasicPublishOptions::default();
    let properties = BasicProperties::default();
    let channel = &world.rabbit().channel;
    let properties = properties.with_message_id(id.into());
    let published = channel.basic_publish(exchange.into(), key.into(), options, b"{}", properties);
    assert!(published.await.unwrap().await.unwrap().is_ack());
}

async fn findings(queue: Queue, order: Order) -> Vec<(Severity, &'static str, String)> {
    let findings = Consumer::new("billing", queue, Id::Producer)
        .order(order)
        .doctor()
        .await;
    let findings = findings.unwrap().into_iter();
    findings
        .map(|finding| (finding.severity, finding.check, finding.what))
        .collect()
}

/// A waiting queue keeps the default limit, because its dead-letter route leads to the main queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeatedly_requeueing_a_dead_letter_or_delayed_message_never_deletes_it() {
    let world = World::new(Kind::Rabbit).await;
    world.declare().await;
    let rabbit = world.rabbit();
    for suffix in [".dead", ".wait.long"] {
        let queue = format!("{}{suffix}", world.setup.name);
        put(&world, "", &queue, "only").await;
        for _ in 0..RETURNS {
            let got = rabbit
                .channel
                .basic_get(queue.as_str().into(), BasicGetOptions::default());
            let Some(got) = got.await.unwrap() else { break };
            got.acker.reject(BasicRejectOptions { requeue: true }).await.unwrap();
            let is_back = async || rabbit.count(suffix).await.0 + rabbit.count("").await.0 == 1;
            until(&format!("the message of `{suffix}`"), is_back).await;
        }
    }
    assert_eq!(rabbit.count(".dead").await.0, 1);
}

/// RabbitMQ refuses to declare a queue that exists with other arguments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_queues_from_earlier_releases_still_work_but_doctor_warns_of_possible_loss() {
    let world = World::new(Kind::Rabbit).await;
    let name = world.setup.name.as_str();
    let rabbit = world.rabbit();
    let leading_to = |queue: &str| {
        vec![
            ("x-queue-type", text("quorum")),
            ("x-dead-letter-exchange", text("")),
            ("x-dead-letter-routing-key", text(queue)),
            ("x-dead-letter-strategy", text("at-least-once")),
            ("x-overflow", text("reject-publish")),
        ]
    };
    let mut main = leading_to(&format!("{name}.dead"));
    main.push(("x-delivery-limit", i64::from(world.setup.delivery_limit).into()));
    rabbit.create("", &main).await;
    rabbit.create(".dead", &[("x-queue-type", text("quorum"))]).await;
    for suffix in [".wait.short", ".wait.medium", ".wait.long"] {
        rabbit.create(suffix, &leading_to(name)).await;
    }
    let warnings = async || {
        let found = findings(world.setup.queue(), Order::Any).await.into_iter();
        found
            .filter(|(_, check, what)| *check == "loss" && what.contains(".dead"))
            .count()
    };
    world.declare().await;
    assert_eq!(warnings().await, 1);

    rabbit.delete(".dead").await;
    world.declare().await;
    assert_eq!(warnings().await, 0);
    let unlimited = [("x-queue-type", text("quorum")), ("x-delivery-limit", i32::MAX.into())];
    rabbit.create(".dead", &unlimited).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_database_outage_loses_no_message_despite_a_quorum_queues_delivery_limit() {
    let mut world = World::new(Kind::Rabbit).await;
    (world.setup.declares, world.setup.grace) = (false, Duration::ZERO);
    // The default of RabbitMQ 4, stated so that RabbitMQ 3 does the same.
    let arguments = [("x-queue-type", text("quorum")), ("x-delivery-limit", 20.into())];
    world.rabbit().create("", &arguments).await;
    let mut worker = world.worker().await;
    let messages = many("m", 30, Act::Pay);
    world.to_database.down();
    world.publish(&messages).await;
    for _ in 0..RETURNS {
        worker.until_health("unsettled: 30,").await;
        worker.tell("pause").await;
        worker.until_health("is_connected: false").await;
        worker.tell("resume").await;
    }
    world.to_database.up();
    world.until_counts(30, 0).await;
    worker.stop().await;
    assert_eq!(world.effects().await, crate::stage::ids(&messages));
    assert!(world.letters().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_quorum_queues_delivery_limit_for_an_ordered_consumer() {
    let world = World::new(Kind::Rabbit).await;
    let queue = || Queue::new(&world.setup.broker, &world.setup.name).single_active_consumer();
    let errors = async |queue, order| {
        let found = findings(queue, order).await.into_iter();
        found
            .filter(|(severity, check, _)| (*severity, *check) == (Severity::Error, "loss"))
            .count()
    };
    let of_type = |name| {
        [
            ("x-queue-type", text(name)),
            ("x-single-active-consumer", AMQPValue::from(true)),
        ]
    };
    world.rabbit().create("", &of_type("quorum")).await;
    assert_eq!(errors(queue(), Order::Key).await, 1);
    assert_eq!(errors(queue(), Order::Any).await, 0);
    assert_eq!(errors(queue().delivery_limit(10_000), Order::Key).await, 0);

    world.rabbit().delete("").await;
    world.rabbit().create("", &of_type("classic")).await;
    assert_eq!(errors(queue(), Order::Key).await, 0);
}

/// From RabbitMQ 4.3 on, a classic queue refuses the consumer timeout that an ordered consumer asks for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_consumer_reads_a_classic_queue() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.declares = false;
    world.setup.is_ordered = true;
    let arguments = [
        ("x-queue-type", text("classic")),
        ("x-single-active-consumer", AMQPValue::from(true)),
    ];
    world.rabbit().create("", &arguments).await;
    world.publish(&many("m", 20, Act::Pay)).await;

    Watched::run(&world, world.setup.consumer(), async |watched| {
        watched.until_handled(20).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_accepts_a_queue_that_will_be_declared_but_does_not_create_it() {
    let mut world = World::new(Kind::Rabbit).await;
    let queue = world.setup.queue().ttl(Duration::from_hours(7));
    assert_eq!(findings(queue.clone(), Order::Any).await, []);
    assert_eq!(findings(queue.clone().single_active_consumer(), Order::Key).await, []);
    assert!(matches!(
        findings(queue, Order::Key).await[..],
        [(Severity::Warning, "order", _)]
    ));

    world.setup.declares = false;
    let error = world.setup.consumer().doctor().await.unwrap_err();
    assert!(error.to_string().starts_with("cannot find the queue"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_of_type_stream_is_refused() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.declares = false;
    world.rabbit().create("", &[("x-queue-type", text("stream"))]).await;
    let error = world.setup.consumer().doctor().await.unwrap_err();
    assert!(error.to_string().contains("is a stream"), "{error}");
    assert!(world.refusal().await.contains("is a stream"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_recreating_a_queue_without_bindings_makes_the_consumer_unhealthy_until_a_message_arrives() {
    let world = World::new(Kind::Rabbit).await;
    Watched::run(&world, world.setup.consumer(), async |watched| {
        assert_eq!(watched.control.health().last_loss, None);
        world.rabbit().delete("").await;
        watched.until_stalled("bind").await;
        assert!(watched.control.health().last_loss.unwrap().reason.contains("deleted"));
        until("a connection", async || watched.control.health().is_connected).await;
        world.publish(&many("m", 1, Act::Pay)).await;
        watched.until_handled(1).await;
        until("health", async || watched.control.health().is_healthy()).await;
    })
    .await;
}

/// The next session finds a queue of the same name, as it also may while the broker is still deleting the old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_deleted_queue_is_reported_even_if_another_process_recreated_it_first() {
    let world = World::new(Kind::Rabbit).await;
    Watched::run(&world, world.setup.consumer(), async |watched| {
        // A session declares the queue of dead letters before it looks for its own.
        let held = world.to_broker.hold(b".dead");
        world.rabbit().delete("").await;
        let declaration = held.await.unwrap();
        world.declare().await;
        drop(declaration);
        watched.until_stalled("bind").await;
        assert!(watched.control.health().last_loss.unwrap().reason.contains("deleted"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumer_restores_the_bindings_of_a_recreated_queue() {
    let world = World::new(Kind::Rabbit).await;
    let key = &world.setup.name;
    let consumer = Consumer::new("billing", world.setup.queue().bind("amq.direct", key), Id::Producer);
    Watched::run(&world, consumer, async |watched| {
        put(&world, "amq.direct", key, "before").await;
        watched.until_handled(1).await;
        world.rabbit().delete("").await;
        let health = || watched.control.health();
        until("the report", async || health().last_loss.is_some()).await;
        until("health", async || health().is_healthy()).await;
        put(&world, "amq.direct", key, "after").await;
        watched.until_handled(2).await;
    })
    .await;
}
