//! A mock Kafka cluster, for the failures that a real server cannot be made to show.

use std::time::Duration;

use idem_consume::kafka::Topic;
use idem_consume::{Consumer, Id, Limit};
use idem_tests::Fixture;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::mocking::MockCluster;
use rdkafka::producer::{DefaultProducerContext, FutureProducer, FutureRecord};
use rdkafka::topic_partition_list::TopicPartitionListElem;
use rdkafka::types::{RDKafkaApiKey, RDKafkaRespErr};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use sqlx::{PgPool, Postgres};
use tokio::task::block_in_place;

use super::{Running, database, until};

const PATIENCE: Duration = Duration::from_mins(1);

/// librdkafka's own cluster, which can be told to fail. It has the topic `orders`, and keeps 5 MiB of each partition.
pub(crate) struct MockKafka {
    producer: FutureProducer,
    pub(crate) cluster: MockCluster<'static, DefaultProducerContext>,
    pub(crate) pool: PgPool,
    _database: Fixture<Postgres>,
}

impl MockKafka {
    pub(crate) async fn new(brokers: i32, partitions: i32) -> Self {
        idem_consume_tests::skip_openssl_cleanup();
        let (database, pool) = database().await;
        let cluster = MockCluster::new(brokers).unwrap();
        cluster.create_topic("orders", partitions, 1).unwrap();
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", cluster.bootstrap_servers())
            .set("linger.ms", "0")
            .set("reconnect.backoff.max.ms", "500");
        Self {
            producer: config.create().unwrap(),
            cluster,
            pool,
            _database: database,
        }
    }

    pub(crate) fn topic(&self) -> Topic {
        Self::topic_at(&self.cluster.bootstrap_servers())
    }

    pub(crate) fn topic_at(servers: &str) -> Topic {
        Topic::new(servers, "orders", "billing")
            .set("session.timeout.ms", "6000")
            .set("heartbeat.interval.ms", "500")
            .set("reconnect.backoff.max.ms", "500")
    }

    pub(crate) fn consumer(topic: Topic) -> Consumer {
        Consumer::new("billing", topic, Id::Header("id")).limit(&Limit::new(256))
    }

    pub(crate) async fn run(&self, consumer: Consumer) -> Running {
        Running::start(consumer, &self.pool).await
    }

    /// A consumer that has committed one record of the first partition.
    pub(crate) async fn warm(&self, topic: Topic) -> Running {
        self.send(0, "first", 1).await;
        let running = self.run(Self::consumer(topic)).await;
        self.until_committed(&[1]).await;
        running
    }

    pub(crate) async fn send(&self, partition: i32, id: &str, bytes: usize) {
        let payload = vec![b' '; bytes];
        let value = Some(id);
        let record = FutureRecord::<(), _>::to("orders")
            .partition(partition)
            .payload(&payload)
            .headers(OwnedHeaders::new().insert(Header { key: "id", value }));
        let sent = self.producer.send(record, PATIENCE).await;
        sent.map_err(|(error, _)| error).unwrap();
    }

    /// Until the errors are cleared.
    pub(crate) fn refuse(&self, request: RDKafkaApiKey, error: RDKafkaRespErr) {
        self.cluster.request_errors(request, &vec![error; 10_000]);
    }

    /// A client of the group that does not join it.
    pub(crate) fn observer(&self) -> BaseConsumer {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", self.cluster.bootstrap_servers());
        config.set("group.id", "billing").create().unwrap()
    }

    /// Waits for these offsets, from the first partition on.
    pub(crate) async fn until_committed(&self, offsets: &[i64]) {
        let observer = self.observer();
        until("the commit", async || {
            let mut list = TopicPartitionList::new();
            list.add_partition_range("orders", 0, i32::try_from(offsets.len()).unwrap() - 1);
            let list = block_in_place(|| observer.committed_offsets(list, PATIENCE)).unwrap();
            let found: Vec<_> = list.elements().iter().map(TopicPartitionListElem::offset).collect();
            found.into_iter().eq(offsets.iter().copied().map(Offset::Offset))
        })
        .await;
    }
}
