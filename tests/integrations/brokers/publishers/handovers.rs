//! P16: a replica that loses its database leaves its queue to the others.

use std::time::Duration;

use idem_consume_tests::Kind;
use sqlx::Executor as _;
use tokio::time::sleep;

use super::order::{EVENTS, KEYS, Replicas, assert_in_order, consume, publish};
use crate::stage::{World, until};

/// Longer than a replica keeps its queue without its database.
const LONG_OUTAGE: Duration = Duration::from_secs(25);

/// Starts the only replica, and lets it handle the first event of each key.
async fn start_reader(world: &World) -> Replicas {
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut reader = Replicas::behind_line();
    reader.add(world, 1).await;
    consume(world, 0..KEYS).await;
    reader
}

fn has_left(reader: &Replicas) -> bool {
    reader.monitors[0]
        .health()
        .to_string()
        .contains("leaves its messages to other replicas")
}

async fn until_all_have_taken_effect(world: &World) {
    until("the events", async || world.effects().await.len() == EVENTS).await;
    assert_in_order(world).await;
}

async fn hands_over_in_order(world: World) {
    let reader = start_reader(&world).await;
    world.to_database.down();
    publish(&world, KEYS..EVENTS / 2).await;
    let mut others = Replicas::default();
    others.add(&world, 2).await;
    until("the handover", async || world.effects().await.len() == EVENTS / 2).await;
    assert!(has_left(&reader), "{}", reader.monitors[0].health());

    // It reads again once it has its database back.
    others.stop().await;
    world.to_database.up();
    publish(&world, EVENTS / 2..EVENTS).await;
    until_all_have_taken_effect(&world).await;
    until("health", async || reader.monitors[0].health().is_healthy()).await;
    reader.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_rabbitmq() {
    hands_over_in_order(World::new(Kind::Rabbit).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_nats() {
    hands_over_in_order(World::new(Kind::Nats).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_redis() {
    hands_over_in_order(World::new(Kind::Redis).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_another_replica_takes_over_in_order_from_one_without_its_database_on_kafka() {
    hands_over_in_order(World::new(Kind::Kafka).await.crowded()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_replica_without_its_database_keeps_a_queue_whose_delivery_limit_is_low() {
    let on = async |kind| {
        let mut world = World::new(kind).await;
        world.setup.delivery_limit = 998;
        let reader = start_reader(&world).await;
        world.to_database.down();
        publish(&world, KEYS..EVENTS).await;
        sleep(LONG_OUTAGE).await;
        assert!(!has_left(&reader) && !reader.monitors[0].health().is_healthy());

        world.to_database.up();
        until_all_have_taken_effect(&world).await;
        reader.stop().await;
    };
    tokio::join!(on(Kind::Rabbit), on(Kind::Nats));
}

/// Between the outages, the replica can report, but a lock keeps it from committing any message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_database_that_flaps_costs_one_handover_until_the_replica_has_committed_again() {
    let world = World::new(Kind::Rabbit).await;
    let reader = start_reader(&world).await;
    let queue = async || world.rabbit().count("").await;
    let mut lock = world.pool.begin().await.unwrap();
    lock.execute("LOCK TABLE effects IN SHARE MODE").await.unwrap();
    publish(&world, KEYS..EVENTS / 2).await;

    world.to_database.down();
    until("the handover", async || queue().await == (KEYS, 0)).await;
    world.to_database.up();
    until("the return", async || queue().await == (0, 1)).await;
    world.to_database.down();
    sleep(LONG_OUTAGE).await;
    assert_eq!(queue().await, (0, 1));

    lock.commit().await.unwrap();
    world.to_database.up();
    until("the commits", async || world.effects().await.len() == EVENTS / 2).await;
    world.to_database.down();
    publish(&world, EVENTS / 2..EVENTS).await;
    until("the next handover", async || queue().await.1 == 0).await;
    world.to_database.up();
    until_all_have_taken_effect(&world).await;
    reader.stop().await;
}
