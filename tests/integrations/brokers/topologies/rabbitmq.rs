//! The service on a RabbitMQ cluster.

use std::time::Duration;

use idem_consume::rabbitmq::Queue;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::own::RabbitMq as Node;
use sqlx::Postgres;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::trial::{Store as _, Trial};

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
