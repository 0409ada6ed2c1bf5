//! A consumer loses its messages in the middle.

use std::time::Duration;

use idem_consume_tests::{Act, Kind};

use crate::stage::{World, many, sent};

pub(crate) async fn p2_a_kill_between_commit_and_acknowledgement_applies_no_message_twice(world: World) {
    let mut first = world.worker().await;
    let messages = many("m", 4, Act::WaitAfter);
    world.publish(&messages).await;
    first.until_said("done ", 4).await;
    first.kill().await;
    assert_eq!((world.effects().await.len(), world.backlog().await), (4, 4));

    let mut second = world.worker().await;
    second.tell("go").await;
    world.finish(&mut second, &messages, 0).await;
    assert!(second.said("done ").iter().all(|done| done.ends_with("Duplicate")));
    assert!(second.starts().len() >= 4 && second.starts().iter().all(|start| start.count == 2));
}

pub(crate) async fn shutdown_finishes_running_deliveries_and_returns_waiting_messages_to_the_broker(mut world: World) {
    // With an order, the running messages are the first of their partitions.
    world.setup.is_ordered = true;
    let mut first = world.worker().await;
    let mut messages = many("m", 4, Act::WaitInside);
    world.publish(&messages).await;
    first.until_said("inside ", 4).await;
    messages.extend(many("later", 16, Act::Pay));
    world.publish(&messages[4..]).await;
    first.until_health("unsettled: 20,").await;
    first.tell("stop").await;
    first.stop().await;
    assert_eq!((world.effects().await.len(), world.backlog().await), (4, 16));

    world.finish(&mut world.worker().await, &messages, 0).await;
}

pub(crate) async fn p5_a_shutdown_cancels_deliveries_that_outlast_its_grace_period(mut world: World) {
    world.setup.grace = Duration::from_millis(100);
    let mut first = world.worker().await;
    let messages = [sent("slow", Act::WaitInside)];
    world.publish(&messages).await;
    first.until_said("inside ", 1).await;
    first.stop().await;
    assert_eq!((world.effects().await.len(), world.backlog().await), (0, 1));

    let mut second = world.worker().await;
    second.tell("go").await;
    world.finish(&mut second, &messages, 0).await;
}

pub(crate) async fn each_message_is_applied_once_when_the_broker_connection_is_cut(world: World) {
    let world = world.hasty();
    let mut worker = world.worker().await;
    let mut messages = many("m", 20, Act::WaitInside);
    world.publish(&messages).await;
    worker.until_said("inside ", 4).await;
    world.to_broker.down();
    worker.until_health("healthy: false").await;
    worker.tell("go").await;
    worker.until_said("done ", 4).await;
    if world.setup.kind == Kind::Rabbit {
        worker.until_health("lost_acknowledgements: 4,").await;
    }
    world.to_broker.up();
    worker.until_health("healthy: true").await;
    messages.extend(many("later", 20, Act::Pay));
    world.publish(&messages[20..]).await;
    world.finish(&mut worker, &messages, 0).await;
}

/// On Kafka, each step is a rebalance.
pub(crate) async fn each_message_is_processed_once_while_workers_join_pause_resume_and_stop(world: World) {
    let world = world.crowded();
    let mut first = world.worker().await;
    let mut messages = many("m", 200, Act::WaitBefore);
    world.publish(&messages).await;
    first.until_said("start ", 4).await;
    let mut second = world.worker().await;
    second.tell("go").await;
    second.until_said("done ", 1).await;

    first.tell("pause").await;
    first.tell("go").await;
    first.until_health("is_connected: false").await;
    let started = first.starts().len();
    messages.extend(many("paused", 20, Act::Pay));
    world.publish(&messages[200..]).await;
    world.until_counts(220, 0).await;
    assert_eq!(first.starts().len(), started);

    first.tell("resume").await;
    first.until_health("is_connected: true").await;
    second.stop().await;
    messages.extend(many("resumed", 20, Act::Pay));
    world.publish(&messages[220..]).await;
    world.finish(&mut first, &messages, 0).await;
}
