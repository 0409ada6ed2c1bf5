//! Kafka, through [`rdkafka`]. Start with [the guide](https://docs.rs/idem-sqlx/latest/idem/guide/brokers/index.html);
//! this page has the details.
//!
//! # Before you deploy
//!
//! The feature compiles librdkafka, which needs C and C++ compilers and `make`. Records with different keys run concurrently, even
//! within a partition.
//!
//! - A group's offsets expire seven days after it last ran, and it then starts again. So keep claims for longer than `retention.ms`
//!   plus `segment.ms`, or forever if the topic is compacted.
//! - Adding partitions moves keys, so let the consumers catch up first.
//! - To accept tombstones, take `Option<Json<T>>`, and read the id from a header or the position.
//! - For a new group, choose [cooperative rebalancing](#switching-to-cooperative-rebalancing), so that a killed process does not stop
//!   the other members.
//!
//! # Connecting
//!
//! TLS, SCRAM and [OAuth](Topic::oauth) need the feature `tls`, which links OpenSSL, or else rdkafka's own `ssl` or
//! `ssl-vendored`. Then [`set`](Topic::set) `security.protocol`. A private CA's file goes into `ssl.ca.location`,
//! and a client's certificate and key into `ssl.certificate.location` and `ssl.key.location`. The properties also apply
//! to `declare`, the doctor and the copies of dead letters. All of Kafka's compression codecs are built in.
//!
//! OpenSSL needs `libssl-dev` and `pkg-config` to build. Give the publisher the same properties as the topic. Add the crate
//! `openssl-sys`, and call `openssl_sys::init()` first in `main`. Otherwise a service that has stopped while Kafka was unreachable can
//! end with a segmentation fault, because OpenSSL frees its state while the client is still closing. That loses no message.
//!
//! # Offsets
//!
//! A commit says that everything before an offset is done, while records finish in any order. So the loop commits only
//! up to the first record that is not done:
//!
//! ```text
//! offset     40    41    44    45    46    47    48
//!            done  done  done  RUNS  done  done  waits
//!                              ^
//!                              commit 45; after a crash, 45 runs again, and 46 and 47 are duplicates
//! ```
//!
//! Compaction and the markers of transactions leave holes, such as 42 and 43. So the loop counts the records that it
//! has received instead of waiting for the next number, and also commits past a marker at the end.
//!
//! The loop commits all partitions in one request, once a second and sooner under load. It overrides
//! `enable.auto.commit`, with which librdkafka would commit records that it has only handed out.
//!
//! Kafka has no flag for a redelivery, and without one, a record that kills its process would never be dead-lettered.
//! Only a partition's first [`ahead`](Topic::ahead) records after an assignment can have started before, and only if
//! the partition already had them, so these get the flag. Under `attempts`, each of them costs two more round trips.
//! Raise `ahead` if handlers are fast and the broker is far away, and keep it above twice the size of your batches.
//!
//! # Where a group starts
//!
//! A new group starts at the earliest offset. With `auto.offset.reset = latest`, it starts where the topic ended when
//! its first consumer connected. That consumer commits the ends of all partitions before it reads any. In the classic
//! protocol, it is not healthy until then.
//!
//! From then on, `latest` skips nothing. A partition that is added later is read from its beginning, and one whose
//! offset is out of range from its earliest record. Only a group whose offsets have expired or were deleted starts at
//! the end again. To recognize added partitions, the commits carry the initial number of partitions as their metadata.
//!
//! # Memory
//!
//! The consumer's `max_bytes` covers all partitions. A partition is paused when it has used up its share, or when 4 MiB
//! of it wait beyond `ahead`.
//!
//! | Part of `max_bytes` | Goes to |
//! |---|---|
//! | 3/8 | the partitions in equal shares, so that a stuck one cannot starve the others |
//! | 3/8 | whichever partitions need it first |
//! | 1/4 | librdkafka's queue and a fetch, unless you set `queued.max.messages.kbytes` or `fetch.max.bytes` |
//!
//! A share always admits one more record, so keep `max_bytes` above three times the largest record for each partition.
//! Each further broker adds a fetch of up to 1/8, and librdkafka inflates a compressed fetch as a whole.
//!
//! # Failures
//!
//! A record that fails waits in the process. There are no retry topics, because they would break the order. Under
//! `gapless`, all versions of an aggregate must be in one partition, and nearly in order: a missing version cannot
//! start if it is more than `ahead` records, or the partition's share of `max_bytes`, behind the one that waits for it.
//!
//! A thread of the loop keeps polling, so no slow handler, delay or outage exceeds `max.poll.interval.ms`. Kafka
//! therefore does not notice a handler that hangs. The health does, and the consumer's `timeout` ends it.
//!
//! If the broker finds the copy of a dead letter too large, the loop reports that, and leaves the copy out if the table
//! has the letter.
//!
//! # Rebalances
//!
//! When a partition is revoked, the loop starts no more of its records, commits what is done, and lets it go. Running
//! deliveries finish, but commit no offset, even if the partition comes back. If the new owner meets such a record, the
//! claim makes it wait for the result. A partition that is lost with an expired session gets no last commit.
//!
//! A consumer that is paused leaves the group, so its partitions go to the other members. Partitions that are added to
//! the topic cause a rebalance within about ten seconds. If the group's leader reads another topic, the broker does not
//! start that rebalance, so the owner of the first partition leaves the group and joins it again. Until then, it counts
//! the new partitions' records in its backlog.
//!
//! # Switching to cooperative rebalancing
//!
//! If a process is killed, its group waits until its session expires. If the process restarts sooner, a rebalance
//! begins, and by default **no member receives anything** until then.
//!
//! With cooperative rebalancing, members keep the partitions that do not move. It is not the default because librdkafka
//! cannot mix the two kinds in one group, so a rolling deploy cannot switch. For a running group:
//!
//! 1. Run `idem pause NAME`, and wait until `kafka-consumer-groups.sh --describe --state` shows the group as empty.
//! 2. Deploy with `.set("partition.assignment.strategy", "cooperative-sticky")` on every `Topic` of the group.
//! 3. Once `idem status` shows only the new version, run `idem resume NAME`.
//!
//! Pause every consumer in the group, or without a service, stop all processes. A rollback needs the same steps.
//!
//! With a `group.instance.id`, a process can restart without a rebalance. Each `Consumer` needs its own id, such as the
//! pod's name and the topic.
//!
//! # Health
//!
//! Every three seconds, the consumer asks the brokers for its topic and for the ends of its partitions. That needs no
//! right beyond those for reading. A member without partitions is healthy.
//!
//! | Fault | The health is false |
//! |---|---|
//! | All brokers are unavailable | at once |
//! | The group or the topic is forbidden, or a batch cannot be decoded | at once, and for 10 s after the last refusal |
//! | A broker is silent, a partition has no leader, or commits fail | after 10 to 15 s |
//! | The topic is deleted | after 6 to 9 s; `declare` creates it again |
//! | The member waits to join its group, as all do while a rebalance waits for a killed process | after 6 s, or two heartbeats |
//! | Records wait behind a transaction that a producer has left open | after twice the consumer's `stall_after`, or twice as long as the partition's longest transaction so far, up to 15 minutes |
//! | Its partitions have records, and none arrives | as the consumer's `stall_after` says |
//!
//! The backlog includes the records behind an open transaction.
//!
//! `Health::last_loss` reports that the broker no longer has the offset to be read next, that a topic was deleted, or
//! that its offsets went back. The consumer then goes on at the earliest record that is left. Kafka deletes a group's
//! offsets with their topic, so a topic that is created again **while no consumer runs** leaves nothing to report.
//!
//! # What is not tested
//!
//! The tests run on Tansu and on librdkafka's mock cluster, where most faults are injected error codes. Apache Kafka,
//! compaction, a successful SCRAM login and Amazon MSK are untested. For TLS and OAuth, a proxy answers in the broker's place. Neither server can
//! add partitions or fence a static member, so a proxy hides partitions at first, and static membership is untested.
//!
//! Of cooperative rebalancing and the group protocol of Kafka 4, only joining and committing are tested. To avoid
//! faults of Tansu, the tests produce one record per batch, let members expire instead of leaving their group, and
//! delete no topic under a consumer.

mod acks;
mod commits;
mod connection;
mod consume;
mod faults;
mod growth;
mod inspect;
mod instance;
mod member;
mod offsets;
mod partition;
mod probe;
mod start;
mod state;
mod topology;

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use idem_connect::kafka::TokenSource;
use rdkafka::ClientConfig;

use self::connection::{Layout, Settings};
use self::instance::InstanceGuard;
use self::start::Ends;
use crate::brokers::{Broker, Capabilities, Session, SessionOptions};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;

/// A Kafka topic, and the consumer group that reads it.
///
/// Pass it to [`Consumer::new`](crate::Consumer::new), or to `Service::broker`.
///
/// # Examples
///
/// ```no_run
/// # use idem_consume::kafka::Topic;
/// use idem::consumer::{Consumer, Error, Id};
/// use sqlx::{PgConnection, PgPool};
///
/// #[idem::idempotent(key = "id", consumer = "billing", attempts = 5)]
/// async fn book(tx: &mut PgConnection, id: &str, amount: i64) -> anyhow::Result<()> {
///     sqlx::query("INSERT INTO payments (amount) VALUES ($1)").bind(amount).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn consume(pool: &PgPool) -> Result<(), Error> {
///     let topic = Topic::new("localhost:9092", "payments", "billing").declare(4, 1);
///     Consumer::new("billing", topic, Id::Header("id"))
///         .run(pool, tokio::signal::ctrl_c(), async |message| {
///             book(message.source(), message.id(), message.json()?).await
///         })
///         .await
/// }
/// ```
///
/// # Failures
///
/// Nothing connects until the consumer runs. [`Consumer::run`](crate::Consumer::run) returns an error if the first
/// connection fails, or if the topic is missing and not declared. After that, the consumer reconnects by itself, and
/// reports problems in its [`Health`](crate::Health). [The reference] has the details.
///
/// [The reference]: crate::kafka
#[must_use]
pub struct Topic {
    settings: Settings,
    instance: InstanceGuard,
    ends: Ends,
}

impl Topic {
    /// The topic with this name on these bootstrap servers, such as `a:9092,b:9092`. It has to exist, unless you
    /// [`declare`](Self::declare) it.
    pub fn new(servers: impl Into<String>, name: impl Into<String>, group: impl Into<String>) -> Self {
        let mut client = ClientConfig::new();
        client.set("bootstrap.servers", servers);
        Self::with_settings(Settings {
            client,
            oauth: None,
            topic: name.into(),
            group: group.into(),
            ahead: 256,
            dead_letters: None,
            declared: None,
            needs_long_session: Arc::default(),
        })
    }

    fn with_settings(settings: Settings) -> Self {
        Self {
            settings,
            instance: InstanceGuard::default(),
            ends: Ends::default(),
        }
    }

    /// Sets one of librdkafka's properties. The loop commits for itself, so it overrides `enable.auto.commit`,
    /// `enable.auto.offset.store`, and also `enable.partition.eof`. These defaults differ from librdkafka's:
    ///
    /// | Property | Default | Why |
    /// |---|---|---|
    /// | `auto.offset.reset` | `earliest` | A new group [skips nothing]. |
    /// | `session.timeout.ms` | 15 s, or three heartbeats up to 45 s; 45 s with a `group.instance.id`, or if the broker refuses less | The group waits this long for a process that was killed. |
    /// | `topic.metadata.refresh.interval.ms` | 5 s | New partitions are noticed at a refresh. |
    /// | `statistics.interval.ms` | 3 s, also in place of 0 | The statistics show open transactions. They are only logged if you set this. |
    ///
    /// Each consumer is a member of its own. One that shares its group and its `group.instance.id` with another
    /// consumer of the process refuses to start.
    ///
    /// [skips nothing]: crate::kafka#where-a-group-starts
    pub fn set(mut self, property: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.client.set(property, value);
        self
    }

    /// Authenticates with SASL/OAUTHBEARER, as Amazon MSK's IAM needs. `fetch` returns a token and the time when it
    /// expires, within ten seconds. Each client calls it when it connects, and again before its token expires.
    ///
    /// This needs the feature `tls`, and `security.protocol` defaults to `SASL_SSL`.
    ///
    /// rdkafka cannot give such a token to its admin client. So [`declare`](Self::declare) cannot create a missing
    /// topic, and the doctor warns that it cannot read the topic's retention.
    pub fn oauth<F, E>(mut self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, SystemTime), E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.settings.oauth = Some(TokenSource::new(&mut self.settings.client, fetch));
        self
    }

    /// Creates the topic, and the topic for dead letters, unless they exist. The doctor warns if the topic exists with
    /// other numbers. Partitions are never added, since that would move keys and break their order.
    pub fn declare(mut self, partitions: u16, replicas: u8) -> Self {
        self.settings.declared = Some(Layout {
            partitions: partitions.into(),
            replicas: replicas.into(),
        });
        self
    }

    /// How many records of a partition may start beyond its committed offset, at least one. Default: 256.
    ///
    /// That many records may come again after a crash, so that many count as redelivered after each assignment. The
    /// number is also how far a partition gets past a record that is slow, or waits for its next attempt.
    pub fn ahead(mut self, records: usize) -> Self {
        self.settings.ahead = records.max(1);
        self
    }

    /// Also produces each dead letter to this topic, once it is in the table. The copy has the record's key and
    /// headers, and the header `idem-reason`. The copy of a tombstone is a tombstone. Without such a topic, a letter
    /// that is too large for the table stops its partition.
    pub fn copy_dead_letters(mut self, topic: impl Into<String>) -> Self {
        self.settings.dead_letters = Some(topic.into());
        self
    }
}

impl Broker for Topic {
    fn check_settings(&self) -> Result<(), Error> {
        self.settings.check()
    }

    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        Box::pin(async move {
            self.instance.acquire(&self.settings)?;
            topology::prepare(&self.settings).await?;
            consume::open(&self.settings, &self.ends, &options)
        })
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        Box::pin(inspect::examine(&self.settings))
    }

    fn copies_dead_letters(&self) -> bool {
        self.settings.dead_letters.is_some()
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            system: "kafka",
            queue: format!("{}/{}", self.settings.topic, self.settings.group),
            producer_id: false,
            position: true,
            order: true,
        }
    }
}

/// A clone is meant for another consumer, so it copies the settings and none of the runtime state.
impl Clone for Topic {
    fn clone(&self) -> Self {
        Self::with_settings(self.settings.clone())
    }
}

/// Leaves out the properties, which may have a password.
impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topic")
            .field("name", &self.settings.topic)
            .field("group", &self.settings.group)
            .finish_non_exhaustive()
    }
}
