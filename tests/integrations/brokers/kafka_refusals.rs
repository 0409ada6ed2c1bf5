//! Tansu accepts every commit and heartbeat, so these run on librdkafka's own cluster, which can be told to refuse them.

use std::time::Duration;

use idem::error::Marked;
use idem_consume_tests::{Act, Kind};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::DefaultProducerContext;
use rdkafka::types::RDKafkaApiKey::{Heartbeat, OffsetCommit};
use rdkafka::types::RDKafkaRespErr::{
    RD_KAFKA_RESP_ERR_ILLEGAL_GENERATION as ILLEGAL_GENERATION,
    RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE as TOO_LARGE,
};

use crate::kafka::in_one_partition;
use crate::observed::recorder;
use crate::stage::{Sent, World, effects, sent, until};

async fn cluster_with(messages: &[Sent]) -> (World, MockCluster<'static, DefaultProducerContext>) {
    let mut world = World::new(Kind::Kafka).await;
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(&world.setup.name, 1, 1).unwrap();
    world.setup.broker = cluster.bootstrap_servers();
    let mut config = world.kafka().config.clone();
    let producer = config.set("bootstrap.servers", &world.setup.broker).create().unwrap();
    world.kafka().publish_with(&producer, messages).await;
    (world, cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumer_stops_at_its_read_ahead_limit_while_offset_commits_fail() {
    let (mut world, cluster) = cluster_with(&in_one_partition(12)).await;
    world.setup.window = 4;
    cluster.request_errors(OffsetCommit, &vec![TOO_LARGE; 10_000]);
    let mut worker = world.worker().await;
    worker.until_health("cannot commit an offset").await;
    worker.until_said("done ", 4).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(world.effects().await.len(), 4);

    cluster.clear_request_errors(OffsetCommit);
    world.until_counts(12, 0).await;
    worker.stop().await;
}

/// The first commit learns that the group has moved on. A broker would refuse a second one too, so it shows as an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_offset_is_committed_for_a_partition_after_it_is_lost() {
    let (mut world, cluster) = cluster_with(&in_one_partition(2)).await;
    // The cluster takes about this long to assign the partition again, so the test ends before that.
    world.setup.session = Duration::from_mins(5);
    world.setup.is_ordered = true;
    cluster.request_errors(OffsetCommit, &[ILLEGAL_GENERATION, TOO_LARGE]);
    let recorder = recorder();
    let consumer = metrics::with_local_recorder(&recorder, || world.setup.consumer());
    let control = consumer.control();
    let released = until("the second record's release", async || {
        let health = control.health();
        health.last_error.is_some() && health.unsettled == 0
    });
    let handler = async |message: idem_consume::Message<_>| match message.id() {
        "m000000" => Ok(()),
        _ => Err(Marked::transient("later").retry_after(Duration::from_hours(1))),
    };
    consumer.run(&world.pool, released, handler).await.unwrap();
    let page = recorder.handle().render();
    assert!(
        page.contains("idem_consumer_errors_total{consumer=\"billing\"} 1\n"),
        "{page}{control:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_keeps_its_order_when_its_partition_is_revoked_and_reassigned() {
    let other = Sent {
        key: 4,
        ..sent("other", Act::Pay)
    };
    let (mut world, cluster) = cluster_with(&[sent("first", Act::WaitBefore), sent("second", Act::Pay), other]).await;
    // The cluster takes about this long to assign the partition again.
    world.setup.session = Duration::from_secs(10);
    world.setup.is_ordered = true;
    let mut worker = world.worker().await;
    worker.until_said("done other", 1).await;
    cluster.request_errors(Heartbeat, &[ILLEGAL_GENERATION]);
    // All three have come again, and the first one's first delivery is still running.
    worker.until_said("done other", 2).await;
    assert_eq!(
        (worker.said("start first").len(), worker.said("start second").len()),
        (1, 0)
    );

    worker.tell("go").await;
    world.until_counts(3, 0).await;
    worker.stop().await;
    assert_eq!(effects(&world.pool).await, ["other", "first", "second"]);
    let starts = worker.starts().into_iter().map(|start| start.id);
    let of_key: Vec<_> = starts.filter(|id| id != "other").take(2).collect();
    assert_eq!(of_key, ["first", "first"], "a revoked record has started");
}
