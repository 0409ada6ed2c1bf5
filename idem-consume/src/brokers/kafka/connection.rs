//! A consumer's settings, and the configurations of librdkafka's clients that follow from them.

use std::time::Duration;

use idem_connect::kafka::{TokenSource, Tokens};
use rdkafka::ClientConfig;
use rdkafka::config::{FromClientConfigAndContext, RDKafkaLogLevel};
use rdkafka::error::KafkaError;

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
    /// The numbers of partitions and replicas, if the topic is to be declared.
    pub(super) declared: Option<(i32, i32)>,
}

impl Settings {
    /// The configuration of the group's member, whose messages may take this many bytes.
    pub(super) fn consumer(&self, max_bytes: usize) -> ClientConfig {
        let mut config = self.client.clone();
        let queue = (client_queue_bytes(max_bytes) / 1024).clamp(1, 65_536).to_string();
        for (property, value) in [
            // Starting at the end would make a new group skip whatever was sent before its first commit.
            ("auto.offset.reset", "earliest"),
            ("queued.max.messages.kbytes", queue.as_str()),
            // The member empties the queue at once, and the client would wait for a second whenever it was full.
            ("fetch.queue.backoff.ms", "10"),
        ] {
            if config.get(property).is_none() {
                config.set(property, value);
            }
        }
        // The client tells of lost records only in a warning.
        if (config.log_level as i32) < (RDKafkaLogLevel::Warning as i32) {
            config.set_log_level(RDKafkaLogLevel::Warning);
        }
        // With automatic commits, the client would commit what it has handed out, done or not.
        config
            .set("group.id", &self.group)
            .set("enable.partition.eof", "true")
            .set("enable.auto.commit", "false")
            .set("enable.auto.offset.store", "false");
        config
    }

    /// How long joining the group may take: a rebalance waits until the session of a dead member has expired. `None` in
    /// the protocol of Kafka 4, which has no such step.
    pub(super) fn join_time(&self) -> Option<Duration> {
        let protocol = self.client.get("group.protocol");
        let is_classic = protocol.is_none_or(|protocol| protocol.eq_ignore_ascii_case("classic"));
        is_classic.then(|| self.millis("session.timeout.ms", 45_000) + Duration::from_secs(15))
    }

    /// How long a broker holds a fetch that finds nothing.
    pub(super) fn fetch_wait(&self) -> Duration {
        self.millis("fetch.wait.max.ms", 500)
    }

    fn millis(&self, property: &str, default: u32) -> Duration {
        let value = self.client.get(property).and_then(|value| value.parse().ok());
        Duration::from_millis(value.unwrap_or(default).into())
    }

    /// The context for a new client.
    pub(super) fn tokens(&self) -> Tokens {
        Tokens::new(self.oauth.as_ref())
    }

    /// Creates one of the clients that join no group: an admin client or a producer.
    pub(super) fn create<C: FromClientConfigAndContext<Tokens>>(&self, tokens: Tokens) -> Result<C, Error> {
        let mut config = self.client.clone();
        // The broker decides what is too large: the client's own limit is below what it can receive.
        if config.get("message.max.bytes").is_none() {
            config.set("message.max.bytes", "100000000");
        }
        config
            .set("acks", "all")
            .set("allow.auto.create.topics", "false")
            .set("message.timeout.ms", REQUEST_TIMEOUT.as_millis().to_string());
        config.create_with_context(tokens).map_err(cannot_create)
    }
}

/// The size of the client's queue, which also limits each fetch.
pub(super) fn client_queue_bytes(limit: usize) -> usize {
    limit / 8
}

/// Leaves out the value of a property that is refused, which may be a password.
pub(super) fn cannot_create(mut error: KafkaError) -> Error {
    if let KafkaError::ClientConfig(.., value) = &mut error {
        value.clear();
    }
    Error::cannot("create a client for Kafka")(error)
}
