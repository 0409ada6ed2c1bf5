//! Records that Kafka has dropped before they were read.

use std::time::Duration;

use idem_consume::Health;
use idem_consume_tests::Kind;
use rdkafka::consumer::{CommitMode, Consumer as _};
use rdkafka::producer::{FutureProducer, Producer as _};
use rdkafka::types::RDKafkaApiKey::{Fetch, ListOffsets};
use rdkafka::types::RDKafkaRespErr::{
    RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR, RD_KAFKA_RESP_ERR_OFFSET_OUT_OF_RANGE as OUT_OF_RANGE,
    RD_KAFKA_RESP_ERR_UNKNOWN as UNKNOWN_SERVER_ERROR, RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART as UNKNOWN_TOPIC,
};
use rdkafka::{Offset, TopicPartitionList};
use tokio::task::block_in_place;

use super::in_one_partition;
use crate::stage::{MockKafka, Running, World, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_expired_while_no_consumer_ran_are_reported_as_lost_at_startup() {
    let kafka = MockKafka::new(1, 1).await;
    assert_eq!(kafka.warm(kafka.topic()).await.stop().await.last_loss, None);
    for number in 0..8 {
        kafka.send(0, &format!("m{number}"), 900_000).await;
    }
    let running = kafka.run(MockKafka::consumer(kafka.topic())).await;
    running.until_lost("orders [0]").await;
    running.finish("m7").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_expire_while_waiting_behind_a_slow_record_are_reported_as_lost() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic().ahead(1)).await;
    kafka.send(0, "slow", 1).await;
    running.until_seen("slow").await;
    for number in 0..16 {
        kafka.send(0, &format!("m{number}"), 900_000).await;
    }
    running.go.cancel();
    running.until_lost("orders [0]").await;
    running.finish("m15").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_expired_before_the_consumer_group_existed_are_not_reported_as_lost() {
    let kafka = MockKafka::new(1, 1).await;
    for number in 0..8 {
        kafka.send(0, &format!("m{number}"), 900_000).await;
    }
    let running = kafka.run(MockKafka::consumer(kafka.topic())).await;
    assert_eq!(running.finish("m7").await.last_loss, None);
}

/// If the commit stayed before the last marker, the marker's expiry would put it out of range.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_committed_past_transaction_markers_without_reporting_a_loss() {
    let world = World::new(Kind::Kafka).await;
    let patience = Duration::from_mins(1);
    world.declare().await;
    let mut config = world.kafka().config.clone();
    let producer: FutureProducer = config.set("transactional.id", "holes").create().unwrap();
    block_in_place(|| producer.init_transactions(patience)).unwrap();
    for messages in in_one_partition(4).chunks(2) {
        producer.begin_transaction().unwrap();
        world.kafka().publish_with(&producer, messages).await;
        block_in_place(|| producer.commit_transaction(patience)).unwrap();
    }
    let running = Running::start(world.setup.consumer(), &world.pool).await;
    until("a commit past the marker", async || {
        world.kafka().offsets().await[0].0 == 6
    })
    .await;
    assert_eq!(running.finish("m000003").await.last_loss, None);
}

/// Tansu answers a fetch from a deleted topic without the topic's id, which crashes librdkafka. The mock cluster cannot
/// delete topics, so this test and the next two give the client the answers that Kafka would.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_is_reported_and_consumed_again_after_it_is_recreated() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic()).await;
    kafka.cluster.topic_error("orders", UNKNOWN_TOPIC).unwrap();
    running.until_lost("`orders` was deleted").await;
    let is_missing = |error: &String| error.starts_with("cannot find the topic");
    let shows = |health: &Health| !health.is_healthy() && health.last_error.as_ref().is_some_and(is_missing);
    running.until("no health", shows).await;
    kafka.cluster.topic_error("orders", NO_ERROR).unwrap();
    kafka.send(0, "later", 1).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committed_offset_beyond_the_end_of_a_recreated_topic_is_reported_as_a_loss() {
    let kafka = MockKafka::new(1, 1).await;
    let mut list = TopicPartitionList::new();
    list.add_partition_offset("orders", 0, Offset::Offset(1000)).unwrap();
    block_in_place(|| kafka.observer().commit(&list, CommitMode::Sync)).unwrap();
    let running = kafka.warm(kafka.topic()).await;
    running.until_lost("orders [0]").await;
    running.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_reset_while_a_record_is_processing_is_reported_as_a_loss() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic()).await;
    kafka.send(0, "slow", 1).await;
    running.until_seen("slow").await;
    // The mock sends the partition's end with its error, which Kafka does not. The client ignores the error in the first answer that
    // shows it to be at that end, so there have to be two.
    kafka.cluster.request_errors(Fetch, &[OUT_OF_RANGE; 2]);
    running.until_lost("from offset 2 to 0").await;
    kafka.send(0, "later", 1).await;
    running.go.cancel();
    kafka.until_committed(&[3]).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_whose_question_for_the_first_offset_is_refused_for_a_moment_reports_no_loss() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "first", 1).await;
    kafka.cluster.request_errors(ListOffsets, &[UNKNOWN_SERVER_ERROR; 6]);
    let running = kafka.run(MockKafka::consumer(kafka.topic())).await;
    assert_eq!(running.finish("first").await.last_loss, None);
}
