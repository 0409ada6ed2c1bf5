//! How a test publishes to Kafka, and inspects what is left there.

use std::process::Stdio;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::join_all;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::error::KafkaError;
use rdkafka::message::{Header, Headers as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, Message as _, Offset, TopicPartitionList};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::task::block_in_place;

use super::{Line, Sent, until};

const PATIENCE: Duration = Duration::from_secs(20);

/// A test's own Tansu, which keeps its topics in memory.
pub(crate) struct Kafka {
    name: String,
    pub(crate) config: ClientConfig,
    observer: BaseConsumer,
    /// The offset after each partition's last record. Tansu's own answer is not exact.
    ends: [AtomicI64; 4],
    _server: Child,
}

impl Kafka {
    /// The server advertises the line, so all clients use that.
    pub(crate) async fn start(name: &str) -> (Self, Line) {
        idem_consume_tests::skip_openssl_cleanup();
        let program =
            std::env::var("IDEM_TEST_TANSU").expect("Tansu is missing: run `./test.sh --full`, or set IDEM_TEST_TANSU");
        let address = format!("127.0.0.1:{}", idem_tests::own::free_port());
        let line = Line::to_kafka(&address).await;
        let server = Command::new("setpriv")
            .args([
                "--pdeathsig",
                "KILL",
                &program,
                "broker",
                "--silent",
                "--cluster-id",
                name,
            ])
            .args(["--listener-url", &format!("tcp://{address}")])
            .args(["--advertised-listener-url", &format!("tcp://{}", line.address)])
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        until("Tansu", async || TcpStream::connect(&address).await.is_ok()).await;
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &line.address)
            .set("message.max.bytes", "10000000")
            .set("reconnect.backoff.max.ms", "500");
        // Asked for an offset inside a batch, Tansu skips the rest of it.
        config.set("batch.num.messages", "1");
        let observer: BaseConsumer = config.clone().set("group.id", "billing").create().unwrap();
        let cluster = block_in_place(|| observer.client().fetch_cluster_id(PATIENCE));
        assert_eq!(cluster.as_deref(), Some(name), "another server has taken the port");
        let kafka = Self {
            name: name.to_owned(),
            config,
            observer,
            ends: Default::default(),
            _server: server,
        };
        (kafka, line)
    }

    pub(crate) async fn declare(&self, name: &str, settings: &[(&str, &str)]) {
        let admin: AdminClient<_> = self.config.create().unwrap();
        let mut topic = NewTopic::new(name, 4, TopicReplication::Fixed(1));
        topic.config = settings.to_vec();
        admin
            .create_topics([&topic], &AdminOptions::new())
            .await
            .unwrap()
            .remove(0)
            .unwrap();
    }

    pub(crate) async fn publish(&self, messages: &[Sent]) {
        self.publish_with(&self.config.create().unwrap(), messages).await;
    }

    pub(crate) async fn publish_with(&self, producer: &FutureProducer, messages: &[Sent]) {
        for messages in messages.chunks(10_000) {
            let send = |message: &Sent| {
                let id = message.id.iter().map(|id| Header {
                    key: "id",
                    value: Some(id),
                });
                let record = FutureRecord::to(&self.name)
                    .partition(i32::from(message.key % 4))
                    .key(std::slice::from_ref(&message.key))
                    .payload(&message.payload)
                    .headers(id.fold(OwnedHeaders::new(), OwnedHeaders::insert));
                producer.send_result(record).map_err(|(error, _)| error).unwrap()
            };
            for delivered in join_all(messages.iter().map(send)).await {
                let delivered = delivered.unwrap().unwrap();
                let end = &self.ends[usize::try_from(delivered.partition).unwrap()];
                end.fetch_max(delivered.offset + 1, Relaxed);
            }
        }
    }

    /// Each partition's committed offset, and its end.
    pub(crate) async fn offsets(&self) -> Vec<(i64, i64)> {
        let ask = || {
            let mut list = TopicPartitionList::new();
            list.add_partition_range(&self.name, 0, 3);
            let committed = self.observer.committed_offsets(list, PATIENCE).ok()?;
            let offsets = (0..4).zip(&self.ends).map(|(partition, end)| {
                let committed = committed.find_partition(&self.name, partition)?.offset().to_raw()?;
                Some((committed.max(0), end.load(Relaxed)))
            });
            offsets.collect()
        };
        // The line may just have been cut.
        let mut offsets = None;
        until("the offsets", async || {
            offsets = block_in_place(ask);
            offsets.is_some()
        })
        .await;
        offsets.unwrap()
    }

    pub(crate) async fn backlog(&self) -> usize {
        let offsets = self.offsets().await.into_iter();
        offsets
            .map(|(committed, end)| usize::try_from(end - committed).expect("a commit beyond the end"))
            .sum()
    }

    pub(crate) async fn copies(&self) -> Vec<(Vec<u8>, String)> {
        let topic = format!("{}.dead", self.name);
        let mut list = TopicPartitionList::new();
        let mut ended = 0;
        let reader: BaseConsumer = self
            .config
            .clone()
            .set("group.id", "reader")
            .set("enable.partition.eof", "true")
            .create()
            .unwrap();
        for partition in 0..4 {
            list.add_partition_offset(&topic, partition, Offset::Beginning).unwrap();
        }
        reader.assign(&list).unwrap();
        let mut copies = Vec::new();
        until("the copies", async || {
            while let Some(message) = reader.poll(Duration::ZERO) {
                if let Err(KafkaError::PartitionEOF(_)) = message {
                    ended += 1;
                    continue;
                }
                let message = message.unwrap();
                let reason = message
                    .headers()
                    .unwrap()
                    .iter()
                    .find(|header| header.key == "idem-reason");
                let reason = String::from_utf8(reason.unwrap().value.unwrap().to_vec()).unwrap();
                copies.push((message.payload().unwrap().to_vec(), reason));
            }
            ended == 4
        })
        .await;
        copies
    }
}
