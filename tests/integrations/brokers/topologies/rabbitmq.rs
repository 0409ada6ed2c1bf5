//! The service on a RabbitMQ cluster.

use std::time::Duration;

use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::own::RabbitMq as Node;
use lapin::options::{QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Connection, ConnectionProperties};
use sqlx::Postgres;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::trial::{STALL_AFTER, Store as _, Trial};

/// The first node gets the first connections, and so the queue's leader.
fn clients(nodes: &[Node; 3]) -> (Queue, idem_outbox::RabbitMq) {
    let [first, second, third] = nodes.each_ref().map(Node::url);
    let queue = Queue::new(&first, "orders").or_server(&second).or_server(&third);
    let publisher = idem_outbox::RabbitMq::new(first, "").or_server(second).or_server(third);
    (queue.declare().single_active_consumer(), publisher)
}

/// On RabbitMQ 3, a channel that is first used while the queue has no leader gets nacks for good.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_killed_nodes_stall_the_service_only_while_its_queue_has_no_leader() {
    let mut nodes = block_in_place(Node::cluster);
    let database = Fixture::<Postgres>::new().await;
    let direct = database.pool(4).await;
    let pool = database.pool(8).await;
    let mut trial = Trial::new(&direct, "orders").await;
    let (queue, publisher) = clients(&nodes);
    let monitor = trial.run(trial.service(&pool, queue, publisher)).await;
    let health = monitor.health().to_string();
    assert!(!health.contains("[broker]") && !health.contains("[order]"), "{health}");

    block_in_place(|| nodes[0].kill());
    trial.recovers("the leader's node was killed").await;

    // The clients have moved to the second node. Now they meet a queue that cannot elect a leader.
    block_in_place(|| nodes[1].kill());
    let is_stalled = async || monitor.health().to_string().contains("has not been sent");
    until("the relay's stall", is_stalled).await;
    block_in_place(|| nodes[1].restart());
    trial.recovers("the majority was back").await;
    trial.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_service_turns_healthy_again_as_messages_flow_during_a_rolling_restart() {
    let mut nodes = block_in_place(Node::cluster);
    let database = Fixture::<Postgres>::new().await;
    let direct = database.pool(4).await;
    let pool = database.pool(8).await;
    let mut trial = Trial::new(&direct, "orders").await;
    let (queue, publisher) = clients(&nodes);
    // With a short `stall_after`, time alone would soon restore the health.
    let consumer = Trial::<Postgres>::consumer(queue).stall_after(Duration::from_mins(1));
    let service = trial.service_with(&pool, Postgres::route(consumer), publisher);
    let monitor = trial.run(service).await;

    // The clients move on to the next node each time, so each restart ends their connections.
    for node in &mut nodes {
        block_in_place(|| node.stop());
        // A slow machine only takes fewer samples.
        let mut applied = Postgres::count(&direct).await.unwrap();
        let mut false_alarms = 0;
        let moved = applied + 20;
        until("progress and health", async || {
            sleep(Duration::from_millis(100)).await;
            let before = std::mem::replace(&mut applied, Postgres::count(&direct).await.unwrap());
            let health = monitor.health();
            false_alarms += usize::from(applied > before && !health.is_healthy());
            assert!(false_alarms < 100, "messages flow, but: {health}");
            applied >= moved && health.is_healthy()
        })
        .await;
        println!("unhealthy in {false_alarms} samples with progress");
        trial.recovers("a node was stopped").await;
        block_in_place(|| node.restart());
    }
    trial.recovers("the rolling restart").await;
    trial.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_replicas_keep_the_order_of_events_while_the_leader_stalls_and_when_the_readers_node_is_lost() {
    let mut nodes = block_in_place(Node::cluster);
    let database = Fixture::<Postgres>::new().await;
    let direct = database.pool(4).await;
    let mut trial = Trial::new(&direct, "orders").await;
    for first in 0..3 {
        let url = |offset: usize| nodes[(first + offset) % 3].url();
        let queue = Queue::new(url(0), "orders").or_server(url(1)).or_server(url(2));
        let consumer = Consumer::new("trial", queue.declare().single_active_consumer(), Id::Event);
        let routes = Postgres::route(consumer.stall_after(STALL_AFTER));
        let service = trial.service_with(&database.pool(8).await, routes, clients(&nodes).1);
        trial.run(service).await;
    }

    block_in_place(|| nodes[0].stall(Duration::from_secs(5)));
    trial.recovers("the leader has stalled").await;

    // Any of the replicas may be the reader by now.
    for node in &mut nodes {
        block_in_place(|| node.kill());
        trial.recovers("a node was lost").await;
        block_in_place(|| node.restart());
        trial.recovers("it was back").await;
    }
    trial.finish().await;
}

/// Returns the arguments that the reference lists for a new queue.
fn documented_arguments() -> FieldTable {
    let reference = include_str!("../../../../idem-consume/src/brokers/rabbitmq.rs");
    let json = reference.split("```json").nth(1).unwrap().split("```").next().unwrap();
    let json: serde_json::Map<_, _> = serde_json::from_str(&json.replace("//!", "")).unwrap();
    let mut arguments = FieldTable::default();
    for (name, value) in json {
        let value = match value {
            serde_json::Value::Bool(flag) => flag.into(),
            serde_json::Value::Number(number) => number.as_i64().unwrap().into(),
            text => AMQPValue::LongString(text.as_str().unwrap().into()),
        };
        arguments.insert(name.into(), value);
    }
    arguments
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_the_steps_for_moving_to_a_new_queue_lose_and_reorder_nothing_under_traffic() {
    const EXCHANGE: &str = "amq.topic";
    let nodes = block_in_place(Node::cluster);
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(8).await;
    let mut trial = Trial::new(&database.pool(4).await, "orders").await;
    let url = nodes[0].url();
    let service = |trial: &Trial<Postgres>, queue: Queue| {
        let routes = Postgres::route(Consumer::new("trial", queue.declare(), Id::Event));
        trial.service_with(&pool, routes, idem_outbox::RabbitMq::new(&url, EXCHANGE))
    };
    let old = || Queue::new(&url, "orders");
    trial
        .run(service(&trial, old().bind(EXCHANGE, "#")).waive("order"))
        .await;
    trial.stop_services().await;
    let monitor = trial.run(service(&trial, old()).waive("order")).await;

    let connection = Connection::connect(&url, ConnectionProperties::default())
        .await
        .unwrap();
    let channel = connection.create_channel().await.unwrap();
    let none = FieldTable::default;
    let declared = channel.queue_declare(
        "orders-ordered".into(),
        QueueDeclareOptions::durable(),
        documented_arguments(),
    );
    declared.await.unwrap();
    let options = QueueBindOptions::default();
    let bound = channel.queue_bind("orders-ordered".into(), EXCHANGE.into(), "#".into(), options, none());
    bound.await.unwrap();
    trial.builds_a_backlog().await;
    let unbound = channel.queue_unbind("orders".into(), EXCHANGE.into(), "#".into(), none());
    unbound.await.unwrap();
    trial.builds_a_backlog().await;
    until("an empty queue", async || {
        let found = channel.queue_declare("orders".into(), QueueDeclareOptions::default().passive(), none());
        found.await.unwrap().message_count() == 0 && monitor.health().is_healthy()
    })
    .await;

    trial.stop_services().await;
    for node in &nodes[1..] {
        let new = Queue::new(node.url(), "orders-ordered").single_active_consumer();
        trial.run(service(&trial, new.bind(EXCHANGE, "#"))).await;
    }
    trial.finish().await;
}
