//! Rebalances, static members, and the cost of many partitions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use idem_consume::kafka::Topic;
use idem_consume::{Error, Message};
use rdkafka::types::RDKafkaApiKey::{Fetch, JoinGroup, LeaveGroup, OffsetCommit};
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_INVALID_SESSION_TIMEOUT as INVALID_SESSION_TIMEOUT;

use crate::stage::{KafkaProxy, MockKafka, until};

/// The session timeout is short. The mock cluster makes every rebalance last for almost a session, as Kafka does while
/// a member is dead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_rebalance_waiting_for_a_dead_member_is_reported_as_a_stall() {
    let kafka = MockKafka::new(1, 2).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    let topic = Topic::new(&proxy.address, "orders", "billing");
    let survivor = kafka.warm(topic.clone()).await;
    let restarted = kafka.run(MockKafka::consumer(topic)).await;
    survivor.until_stalled("a rebalance waits up to 15s").await;
    survivor.finish("first").await;
    restarted.stop().await;
    let mut timeouts = proxy.session_timeouts();
    timeouts.dedup();
    assert_eq!(timeouts, [15_000]);
}

/// The client's own timeout of 45 seconds suits a higher `group.min.session.timeout.ms`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_a_consumer_joins_with_a_longer_session_timeout_if_the_broker_refuses_the_default() {
    let kafka = MockKafka::new(1, 1).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    kafka.refuse(JoinGroup, INVALID_SESSION_TIMEOUT);
    let topic = Topic::new(&proxy.address, "orders", "billing");
    let running = kafka.run(MockKafka::consumer(topic)).await;
    until("a longer timeout", async || proxy.session_timeouts().contains(&45_000)).await;
    assert_eq!(proxy.session_timeouts()[0], 15_000);
    kafka.cluster.clear_request_errors(JoinGroup);
    kafka.send(0, "first", 1).await;
    running.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_second_running_consumer_with_the_same_group_instance_id_is_refused() {
    let kafka = MockKafka::new(1, 1).await;
    kafka.cluster.create_topic("refunds", 1, 1).unwrap();
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    let consumer =
        |topic, group, id| MockKafka::consumer(Topic::new(&proxy.address, topic, group).set("group.instance.id", id));
    let first = kafka.run(consumer("orders", "billing", "pod-0")).await;
    until("a join", async || !proxy.session_timeouts().is_empty()).await;
    assert_eq!(
        proxy.session_timeouts()[0],
        45_000,
        "a static member needs time to restart"
    );

    let second = consumer("refunds", "billing", "pod-0");
    let control = second.control();
    let connected = until("a refusal", async || control.health().is_connected);
    let refused = second.run(&kafka.pool, connected, async |_| anyhow::Ok(())).await;
    assert!(
        matches!(&refused, Err(Error::Settings(error)) if error.contains("such as `pod-0-refunds`")),
        "{refused:?}"
    );

    let _own_id = kafka.run(consumer("refunds", "billing", "pod-0-refunds")).await;
    let _own_group = kafka.run(consumer("refunds", "mail", "pod-0")).await;
    first.stop().await;
    kafka.run(consumer("refunds", "billing", "pod-0")).await;
}

/// Kafka does not rebalance if a member other than the leader joins again with the same subscription, but the mock
/// cluster does. So the leader's proxy hides the new partition until a member has left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_added_partition_is_read_although_the_groups_leader_reads_another_topic() {
    let kafka = MockKafka::new(1, 2).await;
    kafka.cluster.create_topic("refunds", 1, 1).unwrap();
    let to_leader = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    let to_member = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    to_leader.hide_partitions(1);
    to_member.hide_partitions(1);
    kafka.send(1, "added", 1).await;

    let refunds = Topic::new(&to_leader.address, "refunds", "billing").set("session.timeout.ms", "6000");
    let _leader = kafka
        .run(MockKafka::consumer(refunds.set("heartbeat.interval.ms", "500")))
        .await;
    until("the leader", async || to_leader.count(Fetch) > 0).await;
    kafka.send(0, "first", 1).await;
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let orders = || MockKafka::consumer(MockKafka::topic_at(&to_member.address));
    let orders = metrics::with_local_recorder(&recorder, orders).stall_after(Duration::from_secs(12));
    let member = kafka.run(orders).await;
    kafka.until_committed(&[1]).await;

    to_member.hide_partitions(0);
    let backlog = "idem_consumer_backlog{consumer=\"billing\"} 1\n";
    let is_counted = until("the backlog", async || recorder.handle().render().contains(backlog));
    let rebalance = async {
        until("a member to leave", async || to_member.count(LeaveGroup) > 0).await;
        to_leader.hide_partitions(0);
    };
    tokio::join!(is_counted, rebalance);
    member.finish("added").await;
}

/// What a consumer has done for records that arrive one at a time, once it has caught up.
#[derive(Debug)]
struct Cost {
    /// Under `attempts`, each of these costs two more round trips to the database.
    redeliveries: usize,
    commits: usize,
    /// The processor time of the threads that poll and commit, in this whole process.
    time: Duration,
}

async fn cost_of(records: i32, partitions: i32, pause: Duration) -> Cost {
    let kafka = MockKafka::new(1, partitions).await;
    let proxy = KafkaProxy::before(&kafka.cluster.bootstrap_servers()).await;
    kafka.send(0, "first", 1).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let redeliveries = Arc::new(AtomicUsize::new(0));
    let handler = {
        let calls = Arc::clone(&calls);
        let redeliveries = Arc::clone(&redeliveries);
        move |message: Message<_>| {
            redeliveries.fetch_add(usize::from(message.is_redelivered()), Relaxed);
            calls.fetch_add(1, Relaxed);
            std::future::ready(anyhow::Ok(()))
        }
    };
    let mut cost = None;
    let workload = async {
        until("the first record", async || calls.load(Relaxed) == 1).await;
        assert_eq!(redeliveries.swap(0, Relaxed), 1, "an earlier owner may have started it");
        until("a fetch of all partitions", async || {
            proxy.count(Fetch) > 50 && proxy.count(OffsetCommit) > 0
        })
        .await;
        let commits = proxy.count(OffsetCommit);
        let time = time_of_members();
        for number in 0..records {
            kafka.send(number % partitions, &number.to_string(), 1).await;
            tokio::time::sleep(pause).await;
        }
        until("all records", async || {
            calls.load(Relaxed) > records.try_into().unwrap()
        })
        .await;
        cost = Some(Cost {
            redeliveries: redeliveries.load(Relaxed),
            commits: proxy.count(OffsetCommit) - commits,
            time: time_of_members().saturating_sub(time),
        });
    };
    // Kafka answers a fetch as soon as it has a record, while the mock cluster always lets an empty one wait.
    let topic = MockKafka::topic_at(&proxy.address).set("fetch.wait.max.ms", "2");
    MockKafka::consumer(topic)
        .run(&kafka.pool, workload, handler)
        .await
        .unwrap();
    cost.unwrap()
}

fn time_of_members() -> Duration {
    let mut nanos = 0;
    for thread in std::fs::read_dir("/proc/self/task").unwrap().flatten() {
        let read = |file| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
        if matches!(read("comm").trim(), "idem-kafka" | "idem-commit") {
            nanos += read("schedstat").split(' ').next().unwrap().parse().unwrap_or(0);
        }
    }
    Duration::from_nanos(nanos)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_records_are_not_counted_as_redeliveries_even_with_many_partitions() {
    let (few, many) = tokio::join!(
        Box::pin(cost_of(256, 4, Duration::ZERO)),
        Box::pin(cost_of(256, 128, Duration::ZERO))
    );
    assert_eq!([few.redeliveries, many.redeliveries], [0, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measures_the_processor_time_for_each_record() {
    for partitions in [4, 128, 4, 128] {
        let cost = Box::pin(cost_of(3000, partitions, Duration::from_millis(2))).await;
        println!(
            "{partitions} partitions: {:?} for each record, {} redeliveries, {} commits",
            cost.time / 3000,
            cost.redeliveries,
            cost.commits
        );
    }
}
