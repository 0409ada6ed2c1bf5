//! P14: a service that reads events by `Id::Event` keeps the order of each key, without being asked to.

use std::ops::Range;
use std::time::Duration;

use idem::idempotent;
use idem_consume::service::{Json, MessageId, Monitor};
use idem_consume::{Id, Service};
use idem_consume_tests::Kind;
use sqlx::PgConnection;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::flush;
use crate::stage::{Line, Rabbit, World, until};

const KEYS: usize = 10;
const EVENTS: usize = 40;

/// A key's earlier events take longer, so that its later ones would overtake them.
#[idempotent(key = "id", consumer = "in-order", retain = "forever")]
async fn record(tx: &mut PgConnection, MessageId(id): MessageId, Json(number): Json<usize>) -> sqlx::Result<()> {
    tokio::time::sleep(Duration::from_millis(2 * (EVENTS - number) as u64)).await;
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)").bind(number.to_string());
    insert.execute(tx).await.map(drop)
}

/// The services that read a world's broker.
#[derive(Default)]
struct Replicas {
    /// Whether a RabbitMQ queue has a single active consumer.
    is_single: bool,
    /// The URL of RabbitMQ, if it is not the world's.
    url: Option<String>,
    /// Whether they reach the database through the world's line.
    uses_line: bool,
    stop: CancellationToken,
    monitors: Vec<Monitor>,
    tasks: Vec<JoinHandle<Result<(), idem_consume::Error>>>,
}

impl Replicas {
    /// Starts this many more, and waits until they are healthy.
    async fn add(&mut self, world: &World, replicas: usize) {
        let mut setup = world.setup.clone();
        setup.broker = self.url.clone().unwrap_or(setup.broker);
        for _ in 0..replicas {
            let url = if self.uses_line {
                &setup.database
            } else {
                &world.database.url
            };
            let service = Service::new(&world.database.options(40).connect(url).await.unwrap(), "consumers");
            let service = match setup.kind {
                Kind::Rabbit if self.is_single => service.broker(setup.queue().single_active_consumer(), Id::Event),
                Kind::Rabbit => service.broker(setup.queue(), Id::Event),
                Kind::Kafka => service.broker(setup.topic(), Id::Event),
                Kind::Nats => service.broker(setup.nats(), Id::Event),
                Kind::Redis => service.broker(setup.redis(), Id::Event),
                Kind::Sqs => service.broker(setup.sqs(), Id::Event),
            };
            let service = service.tenant(&idem::Tenant::new(&setup.name).unwrap());
            let service = service
                .waive("durability")
                .waive("tenants")
                .waive("delivery-limit")
                .relay_elsewhere()
                .on("counted", record);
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
    async fn stop(self) -> String {
        let findings = self.monitors.iter().flat_map(|monitor| monitor.health().findings);
        let findings = findings.collect::<Vec<_>>().join("\n");
        self.stop.cancel();
        for task in self.tasks {
            task.await.unwrap().unwrap();
        }
        findings
    }
}

/// Publishes these events, and waits until they and all earlier ones have taken effect.
async fn consume(world: &World, numbers: Range<usize>) {
    let count = numbers.end;
    let events = numbers.map(|number| world.event(number).key(format!("key-{}", number % KEYS)));
    world.store(events).await;
    flush(world, world.setup.relay(&world.pool)).await;
    until("the events", async || world.effects().await.len() == count).await;
}

async fn assert_in_order(world: &World) {
    let effects = crate::stage::effects(&world.pool).await;
    let numbers: Vec<usize> = effects.iter().map(|number| number.parse().unwrap()).collect();
    for key in 0..KEYS {
        let of_key = numbers.iter().filter(|number| *number % KEYS == key);
        assert!(of_key.is_sorted(), "{:?}: {numbers:?}", world.setup.kind);
    }
}

/// Runs replicas until they have handled the events, checks each key's order, and returns their findings.
async fn consume_in_order(world: &World, count: usize, is_single: bool) -> String {
    let mut replicas = Replicas {
        is_single,
        ..Replicas::default()
    };
    replicas.add(world, count).await;
    consume(world, 0..EVENTS).await;
    assert_in_order(world).await;
    replicas.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_four_replicas_lose_no_event_to_a_low_max_deliver_when_they_begin_to_take_turns() {
    for redeliveries in [0, 2] {
        let mut world = World::new(Kind::Nats).await;
        world.setup.delivery_limit = redeliveries;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let mut replicas = Replicas::default();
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
    let mut replicas = Replicas::default();
    replicas.add(&world, 5).await;

    // An event without a key lets all replicas read.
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
    for (kind, is_single) in [
        (Kind::Nats, false),
        (Kind::Redis, false),
        (Kind::Rabbit, true),
        (Kind::Rabbit, false),
    ] {
        let world = World::new(kind).await;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let findings = consume_in_order(&world, 2, is_single).await;
        assert!(!findings.contains("[order]"), "{findings}");
    }
}

/// The first event ends the active consumer's connection while more are being published. That is a race, so run it many times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_rabbitmqs_standby_gets_no_new_event_before_those_of_a_connection_that_has_ended() {
    for _ in 0..15 {
        let world = World::new(Kind::Rabbit).await;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        consume_in_order(&world, 2, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_all_replicas_read_a_rabbitmq_queue_whose_events_have_no_key() {
    let world = World::new(Kind::Rabbit).await;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut replicas = Replicas::default();
    replicas.add(&world, 3).await;
    world.store([world.event(0)]).await;
    flush(&world, world.setup.relay(&world.pool)).await;
    until("three consumers", async || world.rabbit().count("").await.1 == 3).await;
    replicas.stop().await;
    assert_eq!(world.effects().await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_replica_without_its_database_gives_way_on_rabbitmq() {
    let world = World::new(Kind::Rabbit).await;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut holder = Replicas {
        uses_line: true,
        ..Replicas::default()
    };
    holder.add(&world, 1).await;
    consume(&world, 0..KEYS).await;
    let mut other = Replicas::default();
    other.add(&world, 1).await;

    world.to_database.down();
    consume(&world, KEYS..EVENTS).await;
    assert_in_order(&world).await;
    other.stop().await;
    holder.tasks.iter().for_each(JoinHandle::abort);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_replica_does_not_wait_for_ever_for_a_consumer_that_takes_no_turns() {
    let world = World::new(Kind::Rabbit).await;
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut first = Replicas::default();
    first.add(&world, 1).await;
    consume(&world, 0..1).await;
    first.stop().await;

    let _stranger = world.worker().await;
    let mut second = Replicas::default();
    second.add(&world, 1).await;
    assert_eq!(world.rabbit().count("").await.1, 1);
    let minutes_pass = sqlx::query("UPDATE idem_leases SET ends_at = ends_at - 180000");
    minutes_pass.execute(&world.pool).await.unwrap();
    until("both consumers", async || world.rabbit().count("").await.1 == 2).await;
    second.stop().await;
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
async fn p14_one_process_keeps_the_order_on_any_other_queue_and_says_that_more_needs_a_new_one() {
    for kind in [Kind::Rabbit, Kind::Sqs] {
        let mut world = super::world(kind).await;
        world.setup.declares = false;
        let findings = consume_in_order(&world, 1, false).await;
        assert_eq!(findings.matches("move to a new").count(), 1, "{findings}");
    }
}
