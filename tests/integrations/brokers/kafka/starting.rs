//! Where a group starts to read a partition: at its first start, after a restart, and when partitions are added.

use std::time::Duration;

use idem_consume::Health;
use idem_consume::kafka::Topic;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::types::RDKafkaApiKey::{Fetch, OffsetCommit};
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE as TOO_LARGE;
use rdkafka::{Offset, TopicPartitionList};
use tokio::task::block_in_place;

use crate::stage::{KafkaProxy, MockKafka, Running, until};

async fn run_from_the_end(kafka: &MockKafka, topic: Topic) -> Running {
    let topic = topic.set("auto.offset.reset", "latest");
    kafka.run(MockKafka::consumer(topic)).await
}

/// Waits for these records, which have to be the only ones.
async fn finish_with(running: Running, expected: &[&str]) {
    for id in expected {
        running.until_seen(id).await;
    }
    let mut seen = running.seen();
    seen.sort();
    assert_eq!(seen, expected);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_with_offset_reset_latest_records_sent_during_a_restart_are_not_skipped() {
    let kafka = MockKafka::new(1, 3).await;
    kafka.send(1, "before the group", 1).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    let running = run_from_the_end(&kafka, MockKafka::topic_at(&proxy.address)).await;
    until("a fetch", async || proxy.count(Fetch) > 0).await;
    finish_with(running, &[]).await;

    for (partition, id) in (0..).zip(["a", "b", "c"]) {
        kafka.send(partition, id, 1).await;
    }
    finish_with(run_from_the_end(&kafka, kafka.topic()).await, &["a", "b", "c"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_with_offset_reset_latest_records_sent_once_the_consumer_is_healthy_are_read() {
    let start = async |property, value| {
        let kafka = MockKafka::new(1, 2).await;
        kafka.send(1, "before the group", 1).await;
        let topic = Topic::new(kafka.cluster.bootstrap_servers(), "orders", "billing");
        let running = run_from_the_end(&kafka, topic.set(property, value)).await;
        if property == "group.protocol" {
            kafka.until_committed(&[0, 1]).await;
        }
        running.until("health", Health::is_healthy).await;
        kafka.send(0, "a", 1).await;
        kafka.send(1, "b", 1).await;
        finish_with(running, &["a", "b"]).await;
    };
    tokio::join!(
        start("partition.assignment.strategy", "range"),
        start("partition.assignment.strategy", "cooperative-sticky"),
        start("group.protocol", "consumer"),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_with_offset_reset_latest_the_consumer_waits_until_its_start_offset_is_committed() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "before the group", 1).await;
    kafka.refuse(OffsetCommit, TOO_LARGE);
    let running = run_from_the_end(&kafka, kafka.topic()).await;
    let is_named = |error: &String| error.contains("at which the group starts");
    let shows = |health: &Health| !health.is_healthy() && health.last_error.as_ref().is_some_and(is_named);
    running.until("the error", shows).await;
    kafka.send(0, "meanwhile", 1).await;
    kafka.cluster.clear_request_errors(OffsetCommit);
    finish_with(running, &["meanwhile"]).await;
}

/// An earlier release only committed the partitions from which it had read.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_with_offset_reset_latest_a_partition_without_a_committed_offset_starts_at_its_end() {
    let kafka = MockKafka::new(1, 2).await;
    kafka.send(0, "done", 1).await;
    kafka.send(0, "a", 1).await;
    kafka.send(1, "before the group", 1).await;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset("orders", 0, Offset::Offset(1)).unwrap();
    block_in_place(|| kafka.observer().commit(&list, CommitMode::Sync)).unwrap();
    let running = run_from_the_end(&kafka, kafka.topic()).await;
    kafka.until_committed(&[2, 1]).await;
    kafka.send(1, "b", 1).await;
    finish_with(running, &["a", "b"]).await;
}

/// librdkafka's own interval between two refreshes is longer than the test waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_partition_added_while_the_consumer_runs_is_consumed() {
    let kafka = MockKafka::new(1, 2).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    proxy.hide_partitions(1);
    kafka.send(1, "added", 1).await;
    let running = kafka.warm(MockKafka::topic_at(&proxy.address)).await;
    assert_eq!(running.seen(), ["first"]);
    proxy.hide_partitions(0);
    finish_with(running, &["added", "first"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_with_offset_reset_latest_a_partition_added_during_a_restart_is_read_in_full() {
    let kafka = MockKafka::new(1, 2).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    proxy.hide_partitions(1);
    let running = run_from_the_end(&kafka, MockKafka::topic_at(&proxy.address)).await;
    until("a fetch", async || proxy.count(Fetch) > 0).await;
    kafka.send(0, "first", 1).await;
    kafka.until_committed(&[1]).await;
    running.stop().await;

    kafka.send(1, "added", 1).await;
    finish_with(run_from_the_end(&kafka, kafka.topic()).await, &["added"]).await;
}

/// Commits offset 1 of the first partition, with this metadata.
fn commit_first_record(kafka: &MockKafka, metadata: &str) {
    let mut list = TopicPartitionList::new();
    let mut entry = list.add_partition("orders", 0);
    entry.set_offset(Offset::Offset(1)).unwrap();
    entry.set_metadata(metadata);
    block_in_place(|| kafka.observer().commit(&list, CommitMode::Sync)).unwrap();
}

/// The first partition's second record is in its handler, and the other partition has never had an offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_idle_partitions_stored_offset_is_committed_again_unchanged_and_a_refusal_is_no_error() {
    let commit_again = async |is_refused: bool| {
        let kafka = MockKafka::new(1, 2).await;
        kafka.send(0, "done", 1).await;
        kafka.send(0, "slow", 1).await;
        commit_first_record(&kafka, "another client's");
        if is_refused {
            kafka.refuse(OffsetCommit, TOO_LARGE);
        }
        let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
        let running = kafka
            .run(MockKafka::consumer(MockKafka::topic_at(&proxy.address)))
            .await;
        running.until_seen("slow").await;
        until("a commit", async || proxy.count(OffsetCommit) > 0).await;
        let fetches = proxy.count(Fetch);
        until("its answer", async || proxy.count(Fetch) > fetches + 2).await;

        let mut list = TopicPartitionList::new();
        list.add_partition_range("orders", 0, 1);
        let patience = Duration::from_mins(1);
        let stored = block_in_place(|| kafka.observer().committed_offsets(list, patience)).unwrap();
        let offsets: Vec<_> = stored.elements().iter().map(TopicPartitionListElem::offset).collect();
        assert_eq!(offsets, [Offset::Offset(1), Offset::Invalid]);
        assert_eq!(stored.elements()[0].metadata(), "another client's");
        assert_eq!(proxy.count(OffsetCommit), 1);
        let is_quiet = |health: &Health| health.is_healthy() && health.last_error.is_none();
        running.until("health without an error", is_quiet).await;

        kafka.cluster.clear_request_errors(OffsetCommit);
        running.go.cancel();
        running.stop().await;
    };
    tokio::join!(commit_again(false), commit_again(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_unanswered_renewal_makes_the_consumer_unhealthy_only_once_a_record_waits_for_its_commit() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "done", 1).await;
    commit_first_record(&kafka, "");
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    let hold = proxy.hold_commits();
    let topic = MockKafka::topic_at(&proxy.address).set("session.timeout.ms", "300000");
    let topic = topic.set("socket.timeout.ms", "300000");
    let running = kafka.run(MockKafka::consumer(topic)).await;
    until("the renewal", async || proxy.count(OffsetCommit) > 0).await;
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(running.health().stall, None);

    kafka.send(0, "later", 1).await;
    running.until_stalled("cannot commit an offset").await;
    hold.cancel();
    kafka.until_committed(&[2]).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_offset_reset_latest_a_first_commit_that_is_stored_in_part_is_completed_and_is_no_loss() {
    let kafka = MockKafka::new(1, 2).await;
    kafka.send(1, "before the group", 1).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    proxy.refuse_offset_once(1, 1);
    let running = run_from_the_end(&kafka, MockKafka::topic_at(&proxy.address)).await;
    kafka.until_committed(&[0, 1]).await;
    kafka.send(1, "a", 1).await;
    let health = running.finish("a").await;
    assert!(health.last_error.is_some(), "the first commit was stored whole");
    assert_eq!(health.last_loss, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_with_offset_reset_latest_an_initial_partition_whose_offset_has_expired_is_reported_as_a_possible_loss() {
    for (metadata, is_lost) in [
        ("idem-initial-partitions=2", true),
        ("idem-initial-partitions=1", false),
        ("", false),
    ] {
        let kafka = MockKafka::new(1, 2).await;
        kafka.send(0, "done", 1).await;
        kafka.send(0, "a", 1).await;
        commit_first_record(&kafka, metadata);
        let running = run_from_the_end(&kafka, kafka.topic()).await;
        running.until_seen("a").await;
        let loss = running.stop().await.last_loss;
        let names_it = loss.as_ref().map(|loss| loss.reason.contains("partition 1"));
        assert_eq!(names_it, is_lost.then_some(true), "{metadata}: {loss:?}");
    }
}
