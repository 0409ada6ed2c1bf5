//! A consumer's settings, and the configurations of librdkafka's clients that follow from them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem_connect::kafka::{Context, TokenSource, check};
use rdkafka::ClientConfig;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::consumer::BaseConsumer;
use rdkafka::error::KafkaError;
use rdkafka::producer::BaseProducer;

use crate::error::Error;

/// How long a single request may take.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct Settings {
    pub(super) client: ClientConfig,
    pub(super) oauth: Option<TokenSource>,
    pub(super) topic: String,
    pub(super) group: String,
    pub(super) ahead: usize,
    pub(super) dead_letters: Option<String>,
    /// Set if a missing topic is to be created.
    pub(super) declared: Option<Layout>,
    /// Set once a broker has refused our default for `session.timeout.ms`. Clones share it.
    pub(super) needs_long_session: Arc<AtomicBool>,
}

/// How many partitions and replicas a topic has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) partitions: i32,
    pub(super) replicas: i32,
}

impl Settings {
    /// Builds the configuration of the consumer client. Its queue gets a part of `max_bytes`, the consumer's memory
    /// budget.
    pub(super) fn consumer(&self, max_bytes: usize) -> ClientConfig {
        let mut config = self.client.clone();
        let queue = (client_queue_bytes(max_bytes) / 1024).clamp(1, 65_536).to_string();
        let session = self.session_timeout().as_millis().to_string();
        let mut defaults = vec![
            // Start a new consumer group at the oldest record. Starting at the end would skip whatever was sent before
            // the group existed.
            ("auto.offset.reset", "earliest"),
            // librdkafka has announced another default, which would refuse our `session.timeout.ms`.
            ("group.protocol", "classic"),
            ("queued.max.messages.kbytes", queue.as_str()),
            // Resume fetching soon after the client's queue was full. The default is to wait a second, but we empty the
            // queue at once.
            ("fetch.queue.backoff.ms", "10"),
            // Enable the client's statistics, from which we learn whether a producer's open transaction is holding
            // records back.
            ("statistics.interval.ms", "3000"),
        ];
        if self.is_classic() {
            defaults.push(("session.timeout.ms", session.as_str()));
        }
        // Refresh the metadata every five seconds instead of every five minutes, because the group notices new
        // partitions only at a refresh. Also set the cache's lifetime to its usual value, or it would shrink with the
        // interval.
        if config.get("topic.metadata.refresh.interval.ms").is_none() {
            defaults.push(("topic.metadata.refresh.interval.ms", "5000"));
            defaults.push(("metadata.max.age.ms", "900000"));
        }
        if !self.logs_statistics() {
            config.remove("statistics.interval.ms");
        }

        for (property, value) in defaults {
            if config.get(property).is_none() {
                config.set(property, value);
            }
        }

        // The user wants a new group to start at the end, but tell the client `earliest` anyway. We commit the end
        // offsets ourselves when the group is new (see `start.rs`). So a partition without an offset was added later,
        // and must be read from its beginning.
        if self.starts_at_end() {
            config.set("auto.offset.reset", "earliest");
        }
        // Enable warnings, because librdkafka reports lost records only in its log.
        if (config.log_level as i32) < (RDKafkaLogLevel::Warning as i32) {
            config.set_log_level(RDKafkaLogLevel::Warning);
        }
        // Turn automatic commits off. They would commit every record that the client has handed to us, even if its
        // handler has not finished.
        config
            .set("group.id", &self.group)
            .set("enable.partition.eof", "true")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false");
        config
    }

    /// Whether the group uses the classic rebalance protocol, in which all members join together, instead of the
    /// protocol of Kafka 4.
    pub(super) fn is_classic(&self) -> bool {
        let protocol = self.client.get("group.protocol");
        protocol.is_none_or(|protocol| protocol.eq_ignore_ascii_case("classic"))
    }

    /// How long the group waits for a member that has died, in the classic protocol.
    pub(super) fn session_timeout(&self) -> Duration {
        const CLIENTS_DEFAULT: Duration = Duration::from_secs(45);
        // A static member (one with a `group.instance.id`) keeps the client's long default, because it has to restart
        // within this timeout to avoid a rebalance. Other members only need time for a few heartbeats.
        let default = if self.instance_id().is_some() || self.needs_long_session.load(Relaxed) {
            CLIENTS_DEFAULT
        } else {
            (3 * self.heartbeat()).clamp(Duration::from_secs(15), CLIENTS_DEFAULT)
        };
        self.millis("session.timeout.ms").unwrap_or(default)
    }

    /// Gives later connections the client's own, longer default for `session.timeout.ms`. Returns whether that changes
    /// their timeout.
    pub(super) fn lengthen_session(&self) -> bool {
        let refused = self.session_timeout();
        self.needs_long_session.store(true, Relaxed);
        self.session_timeout() != refused
    }

    /// How long a rebalance may take if all members are alive. Each member learns of the rebalance with its next
    /// heartbeat.
    pub(super) fn join_time(&self) -> Duration {
        (2 * self.heartbeat()).max(Duration::from_secs(6))
    }

    fn heartbeat(&self) -> Duration {
        self.millis("heartbeat.interval.ms").unwrap_or(Duration::from_secs(3))
    }

    pub(super) fn instance_id(&self) -> Option<&str> {
        self.client.get("group.instance.id").filter(|id| !id.is_empty())
    }

    /// Whether a new group skips the records that the topic already has.
    pub(super) fn starts_at_end(&self) -> bool {
        let reset = self.client.get("auto.offset.reset").unwrap_or_default();
        ["latest", "largest", "end"]
            .iter()
            .any(|name| reset.eq_ignore_ascii_case(name))
    }

    /// Whether the user has asked for the client's statistics.
    pub(super) fn logs_statistics(&self) -> bool {
        self.client
            .get("statistics.interval.ms")
            .is_some_and(|interval| interval != "0")
    }

    /// How long a broker holds a fetch that finds nothing.
    pub(super) fn fetch_wait(&self) -> Duration {
        self.millis("fetch.wait.max.ms").unwrap_or(Duration::from_millis(500))
    }

    fn millis(&self, property: &str) -> Option<Duration> {
        let millis: u32 = self.client.get(property)?.parse().ok()?;
        Some(Duration::from_millis(millis.into()))
    }

    /// Creates a new client's context, which supplies its OAuth tokens and keeps its errors.
    pub(super) fn context(&self) -> Context {
        Context::new(self.oauth.as_ref())
    }

    /// Fails if librdkafka refuses the properties for the consumer, or for the other clients.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.topic.is_empty() || self.group.is_empty() {
            return Err(Error::impossible("Kafka")("the topic and the group each need a name"));
        }
        check::<BaseConsumer>(&self.consumer(usize::MAX)).map_err(Error::impossible("Kafka"))?;
        check::<BaseProducer>(&self.producer()).map_err(Error::impossible("Kafka"))
    }

    /// Creates one of the clients that join no group: an admin client or a producer.
    pub(super) fn create<C: FromClientConfigAndContext<Context>>(&self, context: Context) -> Result<C, Error> {
        self.producer().create_with_context(context).map_err(cannot_create)
    }

    fn producer(&self) -> ClientConfig {
        let mut config = self.client.clone();
        // Raise the client's size limit, so that the broker decides what is too large. By default, the client can
        // receive larger records than it will send.
        if config.get("message.max.bytes").is_none() {
            config.set("message.max.bytes", "100000000");
        }
        config
            .set("acks", "all")
            .set("allow.auto.create.topics", "false")
            .set("message.timeout.ms", REQUEST_TIMEOUT.as_millis().to_string());
        config
    }
}

/// The size of the client's queue, which also limits each fetch.
pub(super) fn client_queue_bytes(limit: usize) -> usize {
    limit / 8
}

pub(super) fn cannot_create(error: KafkaError) -> Error {
    Error::cannot("create a client for Kafka")(error)
}

#[cfg(test)]
mod tests {
    use crate::brokers::kafka::Topic;

    #[test]
    fn the_client_is_told_the_classic_protocol_unless_the_user_has_chosen() {
        let topic = || Topic::new("127.0.0.1:1", "orders", "billing");
        for (topic, expected) in [
            (topic(), "classic"),
            (topic().set("group.protocol", "consumer"), "consumer"),
        ] {
            assert_eq!(topic.settings.consumer(1 << 20).get("group.protocol"), Some(expected));
        }
    }
}
