//! A consumer of Kafka that uses the client directly, without `idem-consume`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use idem_consume_tests::Setup;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _, ConsumerContext, Rebalance, StreamConsumer};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{BorrowedMessage, Header, Headers as _, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{ClientConfig, ClientContext, Message as _, Offset, TopicPartitionList};
use tokio::sync::Notify;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Interval, interval};
use tokio_util::sync::CancellationToken;

use super::{Arrival, Connection, Ticket};

const PATIENCE: Duration = Duration::from_secs(2);
/// A partition is paused with this many records waiting.
const MOST_WAITING: usize = 30_000;

pub(super) struct Kafka {
    client: Arc<StreamConsumer<Group>>,
    /// One at a time, beside the loop.
    commits: JoinSet<()>,
    tick: Interval,
}

struct Group {
    shared: Arc<Shared>,
    partitions: Mutex<BTreeMap<i32, Partition>>,
    released: CancellationToken,
}

struct Shared {
    topic: String,
    ahead: usize,
    producer: Option<FutureProducer>,
    commit_due: Notify,
}

struct Partition {
    waiting: VecDeque<Arrival<Place>>,
    window: Arc<Mutex<Window>>,
    received: usize,
    is_paused: bool,
    released: CancellationToken,
}

/// The offsets that have started and are not committed.
#[derive(Default)]
struct Window {
    /// Whether each is done, from the first that is not.
    open: BTreeMap<i64, bool>,
    /// How many before these are done, and the offset after them.
    done: (usize, i64),
}

impl Connection for Kafka {
    type Ticket = Place;

    async fn open(setup: &Setup, released: CancellationToken) -> anyhow::Result<Self> {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", &setup.broker);
        let group = Group {
            shared: Arc::new(Shared {
                topic: setup.name.clone(),
                ahead: setup.window.into(),
                producer: if setup.copies_letters {
                    Some(config.create()?)
                } else {
                    None
                },
                commit_due: Notify::new(),
            }),
            partitions: Mutex::default(),
            released,
        };
        config
            .set("group.id", "billing")
            .set("auto.offset.reset", "earliest")
            .set("enable.auto.commit", "false")
            .set("session.timeout.ms", setup.session.as_millis().to_string())
            .set("max.poll.interval.ms", setup.session.as_millis().to_string())
            .set("heartbeat.interval.ms", "300");
        let topic = setup.name.clone();
        let client = spawn_blocking(move || {
            let client: StreamConsumer<_> = config.create_with_context(group)?;
            client.fetch_metadata(Some(&topic), PATIENCE)?;
            client.subscribe(&[&topic]).map(|()| client)
        });
        Ok(Self {
            client: Arc::new(client.await??),
            commits: JoinSet::new(),
            tick: interval(Duration::from_secs(1)),
        })
    }

    async fn next(&mut self) -> anyhow::Result<Arrival<Place>> {
        let client = &self.client;
        let group = self.client.context();
        loop {
            if let Some(arrival) = start(client)? {
                return Ok(arrival);
            }
            let least = tokio::select! {
                _ = self.tick.tick(), if self.commits.is_empty() => 1,
                () = group.shared.commit_due.notified(), if self.commits.is_empty() => group.shared.ahead.div_ceil(2),
                Some(_) = self.commits.join_next() => continue,
                message = client.recv() => {
                    match message {
                        Ok(message) => group.push(&message),
                        Err(error) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::AllBrokersDown) => Err(error)?,
                        // The client gets over the others by itself.
                        Err(_) => {}
                    }
                    continue;
                }
            };
            let client = Arc::clone(client);
            // The next tick repeats one that fails.
            self.commits.spawn_blocking(move || drop(commit(&client, least)));
        }
    }

    async fn close(self) -> anyhow::Result<()> {
        let Self { client, commits, .. } = self;
        commits.join_all().await;
        Ok(spawn_blocking(move || commit(&client, 1)).await??)
    }
}

/// A waiting record whose window has room.
fn start(client: &StreamConsumer<Group>) -> KafkaResult<Option<Arrival<Place>>> {
    let group = client.context();
    for (&number, partition) in &mut *lock(&group.partitions) {
        let most = MOST_WAITING / if partition.is_paused { 2 } else { 1 };
        if partition.is_paused != (partition.waiting.len() > most) {
            partition.is_paused ^= true;
            let list = group.list(number, Offset::Invalid)?;
            if partition.is_paused {
                client.pause(&list)?;
            } else {
                client.resume(&list)?;
            }
        }
        let mut window = lock(&partition.window);
        if window.open.len() + window.done.0 < group.shared.ahead
            && let Some(arrival) = partition.waiting.pop_front()
        {
            window.open.insert(arrival.ticket.offset, false);
            return Ok(Some(arrival));
        }
    }
    Ok(None)
}

/// Commits each partition that has at least this many records done.
fn commit(client: &StreamConsumer<Group>, least: usize) -> KafkaResult<()> {
    let group = client.context();
    let windows: Vec<_> = lock(&group.partitions)
        .iter()
        .map(|(number, partition)| (*number, Arc::clone(&partition.window)))
        .collect();
    for (number, window) in windows {
        let (records, offset) = lock(&window).done;
        if records >= least {
            client.commit(&group.list(number, Offset::Offset(offset))?, CommitMode::Sync)?;
            lock(&window).done.0 -= records;
        }
    }
    Ok(())
}

impl Group {
    fn push(&self, message: &BorrowedMessage<'_>) {
        let mut partitions = lock(&self.partitions);
        let partition = partitions.entry(message.partition()).or_insert_with(|| Partition {
            waiting: VecDeque::new(),
            window: Arc::default(),
            received: 0,
            is_paused: false,
            released: self.released.child_token(),
        });
        let headers = message.headers();
        let id = headers.and_then(|headers| headers.iter().find(|header| header.key == "id")?.value);
        partition.waiting.push_back(Arrival {
            id: id.and_then(|id| String::from_utf8(id.to_vec()).ok()),
            key: message.key().unwrap_or_default().to_vec(),
            payload: message.payload().unwrap_or_default().to_vec(),
            is_redelivered: partition.received < self.shared.ahead,
            released: partition.released.clone(),
            ticket: Place {
                shared: Arc::clone(&self.shared),
                window: Arc::clone(&partition.window),
                offset: message.offset(),
            },
        });
        partition.received += 1;
    }

    fn list(&self, partition: i32, offset: Offset) -> KafkaResult<TopicPartitionList> {
        let mut list = TopicPartitionList::new();
        list.add_partition_offset(&self.shared.topic, partition, offset)?;
        Ok(list)
    }
}

impl ClientContext for Group {}

impl ConsumerContext for Group {
    fn pre_rebalance(&self, client: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        if let Rebalance::Revoke(revoked) = rebalance {
            for partition in std::mem::take(&mut *lock(&self.partitions)).into_values() {
                partition.released.cancel();
            }
            client.resume(revoked).ok();
        }
    }
}

pub(super) struct Place {
    shared: Arc<Shared>,
    window: Arc<Mutex<Window>>,
    offset: i64,
}

impl Ticket for Place {
    async fn acknowledge(&self) -> bool {
        let Window { open, done } = &mut *lock(&self.window);
        open.insert(self.offset, true);
        while let Some(first) = open.first_entry().filter(|first| *first.get()) {
            *done = (done.0 + 1, first.remove_entry().0 + 1);
        }
        if done.0 >= self.shared.ahead.div_ceil(2) {
            self.shared.commit_due.notify_one();
        }
        true
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        let topic = format!("{}.dead", self.shared.topic);
        let headers = OwnedHeaders::new().insert(Header {
            key: "idem-reason",
            value: Some(reason),
        });
        if let Some(producer) = &self.shared.producer {
            let record = FutureRecord::<(), _>::to(&topic).payload(payload).headers(headers);
            producer.send(record, PATIENCE).await.map_err(|(error, _)| error)?;
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
