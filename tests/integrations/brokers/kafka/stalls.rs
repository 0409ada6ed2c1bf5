//! Each fault makes the health false and says why, and the consumer goes on by itself once the fault has ended.

use std::time::{Duration, Instant};

use idem_consume::Health;
use idem_consume::kafka::Topic;
use idem_consume_tests::Kind;
use rdkafka::mocking::MockCoordinator;
use rdkafka::types::RDKafkaApiKey::{self, Fetch, FindCoordinator, JoinGroup, OffsetCommit};
use rdkafka::types::RDKafkaRespErr::{
    self, RD_KAFKA_RESP_ERR_GROUP_AUTHORIZATION_FAILED as GROUP_FORBIDDEN,
    RD_KAFKA_RESP_ERR_INCONSISTENT_GROUP_PROTOCOL as INCONSISTENT,
    RD_KAFKA_RESP_ERR_KAFKA_STORAGE_ERROR as STORAGE_ERROR, RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR,
    RD_KAFKA_RESP_ERR_OFFSET_METADATA_TOO_LARGE as TOO_LARGE,
    RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED as TOPIC_FORBIDDEN,
};

use crate::stage::{MockKafka, Running, World, until};

/// Like log events, statistics make a poll return nothing although the queue has more. They are easier to have many of.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consuming_resumes_after_a_broker_outage_despite_many_queued_client_events() {
    let kafka = MockKafka::new(3, 1).await;
    let running = kafka.warm(kafka.topic().set("statistics.interval.ms", "25")).await;
    kafka.cluster.broker_down(-1).unwrap();
    running.until("no connection", |health| !health.is_connected).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    kafka.cluster.broker_up(-1).unwrap();
    kafka.send(0, "later", 1).await;
    running.finish("later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokers_that_stop_answering_make_the_consumer_unhealthy() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic().set("session.timeout.ms", "300000")).await;
    kafka
        .cluster
        .broker_round_trip_time(1, Duration::from_hours(1))
        .unwrap();
    running.until_stalled("cannot ask Kafka").await;
    // The answers that the cluster has delayed are only discarded with their connections.
    kafka.cluster.broker_down(1).unwrap();
    kafka.cluster.broker_round_trip_time(1, Duration::ZERO).unwrap();
    kafka.cluster.broker_up(1).unwrap();
    kafka.send(0, "later", 1).await;
    running.finish("later").await;
}

async fn refused_from_the_start(request: RDKafkaApiKey, error: RDKafkaRespErr, reason: &str) {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "first", 1).await;
    kafka.refuse(request, error);
    let running = kafka.run(MockKafka::consumer(kafka.topic())).await;
    running.until_stalled(reason).await;
    kafka.cluster.clear_request_errors(request);
    running.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_group_coordinator_lookup_makes_the_consumer_unhealthy() {
    refused_from_the_start(FindCoordinator, GROUP_FORBIDDEN, "Group authorization failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_group_join_makes_the_consumer_unhealthy() {
    refused_from_the_start(JoinGroup, GROUP_FORBIDDEN, "Group authorization failed").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_join_that_never_completes_makes_the_consumer_unhealthy() {
    refused_from_the_start(JoinGroup, INCONSISTENT, "has not joined").await;
}

/// The client tells of this only once, and of its end not at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumer_is_unhealthy_for_as_long_as_reading_its_topic_is_denied() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic().set("fetch.error.backoff.ms", "100")).await;
    kafka.refuse(Fetch, TOPIC_FORBIDDEN);
    running.until_stalled("Topic authorization failed").await;
    let stall = running.health().stall;
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(running.health().stall, stall);
    kafka.cluster.clear_request_errors(Fetch);
    running.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_denied_metadata_request_makes_the_consumer_unhealthy() {
    let kafka = MockKafka::new(1, 1).await;
    let running = kafka.warm(kafka.topic()).await;
    kafka.cluster.topic_error("orders", TOPIC_FORBIDDEN).unwrap();
    running.until_stalled("Topic authorization failed").await;
    kafka.cluster.topic_error("orders", NO_ERROR).unwrap();
    kafka.send(0, "later", 1).await;
    assert_eq!(running.finish("later").await.last_loss, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_commits_that_keep_failing_make_the_consumer_unhealthy() {
    refused_from_the_start(OffsetCommit, TOO_LARGE, "cannot commit").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_offsets_of_128_partitions_are_committed_in_a_few_requests() {
    let kafka = MockKafka::new(1, 128).await;
    for partition in 0..128 {
        kafka.send(partition, &format!("slow{partition}"), 1).await;
    }
    kafka.cluster.request_errors(OffsetCommit, &[NO_ERROR; 16]);
    kafka.refuse(OffsetCommit, TOO_LARGE);
    let running = kafka.run(MockKafka::consumer(kafka.topic())).await;
    until("all records", async || running.seen().len() == 128).await;
    running.go.cancel();
    kafka.until_committed(&[1; 128]).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unanswered_commit_makes_the_consumer_unhealthy_but_delays_no_record() {
    let kafka = MockKafka::new(2, 1).await;
    kafka.cluster.partition_leader("orders", 0, Some(1)).unwrap();
    let group = MockCoordinator::Group("billing".to_owned());
    kafka.cluster.coordinator(group, 2).unwrap();
    let topic = kafka.topic().set("session.timeout.ms", "300000");
    let running = kafka.warm(topic.set("socket.timeout.ms", "300000")).await;
    kafka
        .cluster
        .broker_round_trip_time(2, Duration::from_hours(1))
        .unwrap();
    kafka.send(0, "second", 1).await;
    running.until_stalled("").await;
    kafka.send(0, "third", 1).await;
    running.until_seen("third").await;
    kafka.cluster.broker_round_trip_time(2, Duration::ZERO).unwrap();
    kafka.until_committed(&[3]).await;
    running.finish("third").await;
}

/// The client retries this error for ever, and never mentions it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_cannot_be_fetched_make_the_consumer_unhealthy() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "first", 1).await;
    kafka.refuse(Fetch, STORAGE_ERROR);
    let consumer = MockKafka::consumer(kafka.topic()).stall_after(Duration::from_secs(6));
    let running = kafka.run(consumer).await;
    let is_starved = |error: &String| error.contains("the broker has some");
    let shows = |health: &Health| !health.is_healthy() && health.last_error.as_ref().is_some_and(is_starved);
    running.until("no health", shows).await;
    kafka.cluster.clear_request_errors(Fetch);
    running.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_wait_behind_a_long_retry_delay_make_the_consumer_unhealthy() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "tomorrow", 1).await;
    kafka.send(0, "later", 1).await;
    let consumer = MockKafka::consumer(kafka.topic().ahead(1)).stall_after(Duration::from_secs(2));
    let running = kafka.run(consumer).await;
    running.until_stalled("other messages are waiting behind").await;
    running.stop().await;
}

/// The loop would not notice this by itself if other partitions had traffic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_health_report_identifies_a_partition_that_makes_no_progress() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.send(0, "tomorrow", 1).await;
    for id in ["overtakes", "waits"] {
        kafka.send(0, id, 1).await;
    }
    let consumer = MockKafka::consumer(kafka.topic().ahead(2)).order(idem_consume::Order::Any);
    let running = kafka.run(consumer.stall_after(Duration::from_secs(1))).await;
    running.until_stalled("partition 0 is blocked by").await;
    running.stop().await;
}

/// Each group has one partition for two members, and waits for longer than a join may take.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_members_stay_healthy_under_every_rebalance_protocol() {
    let idle = async |property, value| {
        let kafka = MockKafka::new(1, 1).await;
        kafka.send(0, "first", 1).await;
        let topic = match property {
            "group.protocol" => Topic::new(kafka.cluster.bootstrap_servers(), "orders", "billing"),
            _ => kafka.topic(),
        };
        let consumer = || MockKafka::consumer(topic.clone().set(property, value)).stall_after(Duration::from_secs(20));
        let members = [kafka.run(consumer()).await, kafka.run(consumer()).await];
        kafka.until_committed(&[1]).await;
        tokio::time::sleep(Duration::from_secs(22)).await;
        for health in members.each_ref().map(Running::health) {
            assert!(health.is_healthy(), "{value}: {health:?}");
        }
    };
    tokio::join!(
        idle("partition.assignment.strategy", "range"),
        idle("partition.assignment.strategy", "cooperative-sticky"),
        idle("group.protocol", "consumer"),
    );
}

/// A request for metadata waits for 20 seconds, so only a process that does not wait for it ends in time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_connection_attempts_neither_leak_threads_nor_delay_shutdown() {
    let world = World::new(Kind::Kafka).await;
    let mut worker = world.worker().await;
    let threads = worker.status("Threads");
    world.to_broker.down();
    worker.until_health("is_connected: false").await;
    for _ in 0..10 {
        worker.tell("pause").await;
        worker.until_health("is_paused: true").await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        worker.tell("resume").await;
        worker.until_health("is_paused: false").await;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    let now = worker.status("Threads");
    let asked = Instant::now();
    worker.stop().await;
    let took = asked.elapsed();
    assert!(
        now <= threads + 20 && took < Duration::from_secs(15),
        "from {threads} threads to {now}, and {took:?}"
    );
}
