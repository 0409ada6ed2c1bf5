//! P14: a service that reads events by `Id::Event` keeps the order of each key, without being asked to.

use std::time::Duration;

use idem::idempotent;
use idem_consume::service::{Json, MessageId};
use idem_consume::{Id, Service};
use idem_consume_tests::Kind;
use sqlx::PgConnection;
use tokio_util::sync::CancellationToken;

use super::flush;
use crate::stage::{World, until};

const KEYS: usize = 10;
const EVENTS: usize = 40;

/// A key's earlier events take longer, so that its later ones would overtake them.
#[idempotent(key = "id", consumer = "in-order", retain = "forever")]
async fn record(tx: &mut PgConnection, MessageId(id): MessageId, Json(number): Json<usize>) -> sqlx::Result<()> {
    tokio::time::sleep(Duration::from_millis(2 * (EVENTS - number) as u64)).await;
    let insert = sqlx::query("INSERT INTO effects (id) VALUES ($1)").bind(number.to_string());
    insert.execute(tx).await.map(drop)
}

/// Runs replicas until they have handled the events, checks each key's order, and returns their findings.
async fn consume_in_order(world: &World, replicas: usize) -> String {
    let stop = CancellationToken::new();
    let mut monitors = Vec::new();
    let mut tasks = Vec::new();
    let setup = &world.setup;
    for _ in 0..replicas {
        let service = Service::new(&world.database.pool(40).await, "consumers");
        let service = match setup.kind {
            Kind::Rabbit if replicas > 1 => service.broker(setup.queue().single_active_consumer(), Id::Event),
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
            .relay_elsewhere()
            .on("counted", record);
        let monitor = service.monitor();
        let task = tokio::spawn(service.run_until(stop.clone().cancelled_owned()));
        until("the start", async || {
            monitor.health().is_healthy() || task.is_finished()
        })
        .await;
        assert!(!task.is_finished(), "{:?}", task.await);
        monitors.push(monitor);
        tasks.push(task);
    }

    let events = (0..EVENTS).map(|number| world.event(number).key(format!("key-{}", number % KEYS)));
    world.store(events).await;
    flush(world, setup.relay(&world.pool)).await;
    until("the events", async || world.effects().await.len() == EVENTS).await;
    let findings = monitors.iter().flat_map(|monitor| monitor.health().findings);
    let findings = findings.collect::<Vec<_>>().join("\n");
    stop.cancel();
    for task in tasks {
        task.await.unwrap().unwrap();
    }

    let effects = crate::stage::effects(&world.pool).await;
    let numbers: Vec<usize> = effects.iter().map(|number| number.parse().unwrap()).collect();
    for key in 0..KEYS {
        let of_key = numbers.iter().filter(|number| *number % KEYS == key);
        assert!(of_key.is_sorted(), "{numbers:?}");
    }
    findings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_two_replicas_keep_the_order_of_a_key_on_nats_redis_and_rabbitmq() {
    for kind in [Kind::Nats, Kind::Redis, Kind::Rabbit] {
        let world = World::new(kind).await;
        idem::Outbox::new(&world.pool).migrate().await.unwrap();
        let findings = consume_in_order(&world, 2).await;
        assert!(!findings.contains("[order]"), "{findings}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_one_process_keeps_the_order_on_any_other_queue_and_says_that_more_needs_a_new_one() {
    for kind in [Kind::Rabbit, Kind::Sqs] {
        let findings = consume_in_order(&super::world(kind).await, 1).await;
        assert_eq!(findings.matches("move to a new").count(), 1, "{findings}");
    }
}
