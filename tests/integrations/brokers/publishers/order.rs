//! P14: a service that reads events by `Id::Event` keeps the order of each key, without being asked to.

use std::ops::Range;
use std::time::Duration;

use futures_util::StreamExt as _;
use idem::idempotent;
use idem_consume::service::{Json, MessageId, Monitor};
use idem_consume::{Consumer, Id, Order, Service};
use idem_consume_tests::Kind;
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use sqlx::{PgConnection, Postgres};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::flush;
use crate::stage::{Line, Rabbit, World, until};

pub(super) const KEYS: usize = 10;
pub(super) const EVENTS: usize = 40;

/// A key's earlier events take longer, so that its later ones would overtake them.
#[idempotent(key = "id", consumer = "in-order", retain = "forever")]
async fn record(tx: &mut PgConnection, MessageId(id): MessageId, Json(number): Json<usize>) -> sqlx::Result<()> {
    tokio::time::sleep(Duration::from_millis(2 * (EVENTS - number) as u64)).await;
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)").bind(number.to_string());
    insert.execute(tx).await.map(drop)
}

/// The services that read a world's broker.
#[derive(Default)]
pub(super) struct Replicas {
    /// Whether they waive the check `order`. Otherwise a RabbitMQ queue has a single active consumer.
    waives_order: bool,
    /// The URL of RabbitMQ, if it is not the world's.
    url: Option<String>,
    /// Whether they reach the database through the line that the test can cut.
    is_behind_line: bool,
    stop: CancellationToken,
    pub(super) monitors: Vec<Monitor>,
    tasks: Vec<JoinHandle<Result<(), idem_consume::Error>>>,
}

impl Replicas {
    pub(super) fn behind_line() -> Self {
        Self {
            is_behind_line: true,
            ..Self::default()
        }
    }

    pub(super) async fn service(&self, world: &World) -> Service<Postgres> {
        let mut setup = world.setup.clone();
        setup.broker = self.url.clone().unwrap_or(setup.broker);
        let service = if self.is_behind_line {
            service_on(world, &setup.database).await
        } else {
            bare_service(world).await
        };
        let service = match setup.kind {
            Kind::Rabbit if self.waives_order => service.broker(setup.queue(), Id::Event),
            Kind::Rabbit => service.broker(setup.queue().single_active_consumer(), Id::Event),
            Kind::Kafka => service.broker(setup.topic(), Id::Event),
            Kind::Nats => service.broker(setup.nats(), Id::Event),
            Kind::Redis => service.broker(setup.redis(), Id::Event),
            Kind::Sqs => service.broker(setup.sqs(), Id::Event),
        };
        if self.waives_order {
            service.waive("order")
        } else {
            service
        }
    }

    /// Starts this many more, and waits until they are healthy.
    pub(super) async fn add(&mut self, world: &World, replicas: usize) {
        for _ in 0..replicas {
            let service = self.service(world).await;
            let monitor = service.monitor();
            let task = tokio::spawn(service.run_until(self.stop.clone().cancelled_owned()));
            until("the start", async || {
                monitor.health().is_healthy() || task.is_finished()
            })
            .await;
            assert!(!task.is_finished(), "{:?}", task.await);
            self.monitors.push(monitor);
            self.tasks.push(task);
        }
    }

    /// Stops them, and returns their findings.
    pub(super) async fn stop(self) -> String {
        let findings = self.monitors.iter().flat_map(|monitor| monitor.health().findings);
        let findings = findings.collect::<Vec<_>>().join("\n");
        self.stop.cancel();
        for task in self.tasks {
            task.await.unwrap().unwrap();
        }
        findings
    }
}

/// A service that has no broker yet.
pub(super) async fn bare_service(world: &World) -> Service<Postgres> {
    service_on(world, &world.database.url).await
}

pub(super) async fn service_on(world: &World, url: &str) -> Service<Postgres> {
    let pool = world.database.options(40).connect(url).await.unwrap();
    Service::new(&pool, "consumers")
        .tenant(&idem::Tenant::new(&world.setup.name).unwrap())
        .waive("durability")
        .waive("tenants")
        .waive("delivery-limit")
        .relay_elsewhere()
        .on("counted", record)
}

/// Stops the service once it has started, and returns its error if it did not.
pub(super) async fn refusal(service: Service<Postgres>) -> Option<String> {
    let monitor = service.monitor();
    let started = until("the start", async || monitor.health().is_healthy());
    service.run_until(started).await.err().map(|error| error.to_string())
}

pub(super) async fn publish(world: &World, numbers: Range<usize>) {
    let events = numbers.map(|number| world.event(number).key(format!("key-{}", number % KEYS)));
    world.store(events).await;
    flush(world, world.setup.relay(&world.pool)).await;
}

/// Publishes these events, and waits until they and all earlier ones have taken effect.
pub(super) async fn consume(world: &World, numbers: Range<usize>) {
    let count = numbers.end;
    publish(world, numbers).await;
    until("the events", async || world.effects().await.len() == count).await;
}

pub(super) async fn assert_in_order(world: &World) {
    let effects = crate::stage::effects(&world.pool).await;
    let numbers: Vec<usize> = effects.iter().map(|number| number.parse().unwrap()).collect();
    for key in 0..KEYS {
        let of_key = numbers.iter().filter(|number| *number % KEYS == key);
        assert!(of_key.is_sorted(), "{:?}: {numbers:?}", world.setup.kind);
    }
}

/// Runs replicas until they have handled the events, checks each key's order, and returns their findings.
async fn consume_in_order(world: &World, count: usize, waives_order: bool) -> String {
    let mut replicas = Replicas {
        waives_order,
        ..Replicas::default()
    };
    replicas.add(world, count).await;
    consume(world, 0..EVENTS).await;
    assert_in_order(world).await;
    replicas.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_low_max_deliver_is_refused_and_under_a_waiver_four_replicas_lose_no_event_to_it() {
    for redeliveries in [0, 2] {
        let mut world = World::new(Kind::Nats).await;
        world.setup.delivery_limit = redeliveries;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let mut replicas = Replicas::default();
        let refusal = refusal(replicas.service(&world).await).await.unwrap();
        assert!(refusal.contains("error [order]: with a `MaxDeliver` of"), "{refusal}");

        replicas.waives_order = true;
        replicas.add(&world, 4).await;
        consume(&world, 0..1).await;
        consume(&world, 1..EVENTS).await;
        replicas.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_five_replicas_lose_no_event_to_a_low_delivery_limit_on_rabbitmq() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.delivery_limit = 2;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut replicas = Replicas {
        waives_order: true,
        ..Replicas::default()
    };
    replicas.add(&world, 5).await;
    world.store([world.event(0)]).await;
    flush(&world, world.setup.relay(&world.pool)).await;
    until("five consumers", async || world.rabbit().count("").await.1 == 5).await;
    consume(&world, 1..2).await;
    let findings = replicas.stop().await;
    assert!(findings.contains("[order]"), "{findings}");
}

/// The ack deadline is so long that only a returned message can come again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_replica_that_begins_to_take_turns_returns_its_events_at_once() {
    for kind in [Kind::Nats, Kind::Redis] {
        let mut world = World::new(kind).await;
        world.setup.delivery_limit = 99;
        world.setup.session = Duration::from_mins(10);
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let mut replicas = Replicas::default();
        replicas.add(&world, 2).await;
        consume(&world, 0..EVENTS / 2).await;

        // As in a deploy, this one takes events from under the replica whose turn it is.
        replicas.add(&world, 1).await;
        consume(&world, EVENTS / 2..EVENTS).await;
        assert_in_order(&world).await;
        replicas.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_two_replicas_keep_the_order_of_a_key_on_nats_redis_and_rabbitmq() {
    for kind in [Kind::Nats, Kind::Redis, Kind::Rabbit] {
        let world = World::new(kind).await;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let findings = consume_in_order(&world, 2, false).await;
        assert!(!findings.contains("[order]"), "{findings}");
    }
}

/// The first event ends the active consumer's connection while more are being published. That is a race, so run it many times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_rabbitmqs_standby_gets_no_new_event_before_those_of_a_connection_that_has_ended() {
    for _ in 0..15 {
        let world = World::new(Kind::Rabbit).await;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        consume_in_order(&world, 2, false).await;
    }
}

/// The broker takes a frozen replica's messages back once it has missed its heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_replica_takes_over_in_order_from_a_frozen_one_on_rabbitmq() {
    let world = World::new(Kind::Rabbit).await;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let line = Line::to(&Rabbit::url()).await;
    let mut holder = Replicas {
        url: Some(format!("{}?heartbeat=2", line.url(&Rabbit::url()))),
        ..Replicas::default()
    };
    holder.add(&world, 1).await;
    consume(&world, 0..KEYS).await;
    let mut others = Replicas::default();
    others.add(&world, 2).await;

    // The broker goes on sending to the holder, and nothing arrives.
    line.freeze();
    consume(&world, KEYS..EVENTS).await;
    assert_in_order(&world).await;
    others.stop().await;
    holder.tasks.iter().for_each(JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_under_a_waiver_one_process_keeps_the_order_on_any_other_queue() {
    for kind in [Kind::Rabbit, Kind::Sqs] {
        let mut world = super::world(kind).await;
        world.setup.declares = false;
        let findings = consume_in_order(&world, 1, true).await;
        assert_eq!(findings.matches("[order]").count(), 1, "{findings}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_an_order_on_a_plain_rabbitmq_queue_is_refused_before_the_queue_is_created() {
    let world = World::new(Kind::Rabbit).await;
    let name = &world.setup.name;
    let service = bare_service(&world).await.broker(world.setup.queue(), Id::Event);
    let said = refusal(service).await.unwrap();
    for answer in [
        &format!(r#"`Queue::new(url, "{name}-ordered").declare().single_active_consumer()`"#),
        r#"`Consumer::new("consumers-rabbitmq", queue, Id::Event).order(Order::Any)`"#,
        r#"`waive("order")`"#,
    ] {
        assert!(said.contains(answer), "{said}");
    }

    let own = Consumer::new(
        "own",
        idem_consume::rabbitmq::Queue::new(Rabbit::url(), name),
        Id::Producer,
    );
    let said = refusal(bare_service(&world).await.broker_with(own.order(Order::Key))).await;
    assert!(said.unwrap().contains("`x-single-active-consumer = true`"));

    // The broker would refuse to declare an existing queue again as a classic one.
    let options = QueueDeclareOptions::durable();
    let channel = &world.rabbit().channel;
    let declared = channel.queue_declare(name.as_str().into(), options, FieldTable::default());
    declared.await.unwrap();
    world.rabbit().delete("").await;
    let unordered = Consumer::new("consumers-rabbitmq", world.setup.queue(), Id::Event).order(Order::Any);
    assert_eq!(refusal(bare_service(&world).await.broker_with(unordered)).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_an_order_on_a_standard_sqs_queue_is_refused() {
    let world = World::new(Kind::Sqs).await;
    let said = refusal(Replicas::default().service(&world).await).await.unwrap();
    let fifo = format!(r#"`Queue::new(client, "{}.fifo").declare()`"#, world.setup.name);
    assert!(said.contains(&fifo), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_events_in_order_on_ones_own_quorum_queue_need_a_higher_delivery_limit() {
    let world = World::new(Kind::Rabbit).await;
    let quorum = ("x-queue-type", AMQPValue::LongString("quorum".into()));
    world
        .rabbit()
        .create("", &[quorum, ("x-single-active-consumer", true.into())])
        .await;
    let queue = || idem_consume::rabbitmq::Queue::new(Rabbit::url(), &world.setup.name).single_active_consumer();
    let said = refusal(bare_service(&world).await.broker(queue(), Id::Event)).await;
    assert!(said.unwrap().contains("raise the queue's `delivery-limit`"));

    let service = bare_service(&world)
        .await
        .broker(queue().delivery_limit(1000), Id::Event);
    assert_eq!(refusal(service).await, None);
}

/// Without an order, such a message is published again, to spare the queue's delivery limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_an_event_that_was_often_redelivered_keeps_its_place_in_ones_own_quorum_queue() {
    let world = super::world(Kind::Rabbit).await;
    let name = world.setup.name.as_str();
    let arguments = [
        ("x-queue-type", AMQPValue::LongString("quorum".into())),
        ("x-single-active-consumer", true.into()),
        ("x-delivery-limit", 1000.into()),
    ];
    world.rabbit().delete("").await;
    world.rabbit().create("", &arguments).await;
    let publish = async |number| {
        world.store([world.event(number).key("key-0")]).await;
        flush(&world, world.setup.relay(&world.pool)).await;
    };

    publish(0).await;
    for _ in 0..12 {
        let reader = Rabbit::new(name).await;
        let channel = &reader.channel;
        let subscribed = channel.basic_consume(
            name.into(),
            "".into(),
            BasicConsumeOptions::default(),
            FieldTable::default(),
        );
        subscribed.await.unwrap().next().await.unwrap().unwrap();
        channel.close(200, "done".into()).await.unwrap();
    }
    publish(KEYS).await;

    let queue = idem_consume::rabbitmq::Queue::new(Rabbit::url(), name).single_active_consumer();
    let queue = queue.delivery_limit(1000).prefetch(1);
    let service = bare_service(&world).await.broker(queue, Id::Event);
    let applied = until("the events", async || world.effects().await.len() == 2);
    service.run_until(applied).await.unwrap();
    assert_in_order(&world).await;
}
