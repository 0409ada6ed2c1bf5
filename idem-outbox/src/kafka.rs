//! The publisher for Kafka.

use std::fmt;
use std::time::SystemTime;

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_connect::kafka::{TokenSource, Tokens};
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use tokio::runtime::Handle;

use crate::headers;
use crate::reconnecting::{Failure, Reconnecting};

const DEFAULTS: [(&str, &str); 8] = [
    // A key has one event in flight, so lingering limits its rate.
    ("linger.ms", "1"),
    // The broker refuses a batch as a whole. With Java's default, a large event has a batch to itself.
    ("batch.size", "16384"),
    // The broker decides what is too large.
    ("message.max.bytes", "2000000"),
    // Partition as Java's producers do, so that a key keeps its partition if Debezium takes over.
    ("partitioner", "murmur2_random"),
    ("allow.auto.create.topics", "false"),
    // An unknown topic must be reported before the event times out, which must precede the relay's own timeout.
    ("topic.metadata.propagation.max.ms", "2000"),
    ("message.timeout.ms", "20000"),
    // How soon an unknown topic is noticed once it exists.
    ("topic.metadata.refresh.interval.ms", "10000"),
];

const DURABLE: [(&str, &str); 2] = [("enable.idempotence", "true"), ("acks", "all")];

const SINGLE: [(&str, &str); 1] = [("batch.num.messages", "1")];

/// Produces to Kafka with an idempotent producer and `acks=all`. The event's key is the record's.
///
/// The producer only recognises its own retries. An event that the relay sends again is a second record with the same
/// header `message-id`.
///
/// An event is refused if its topic is unknown or forbidden, or if the record is too large or invalid. The broker
/// refuses a batch as a whole, for example for one keyless record on a compacted topic. A second producer then sends
/// each of those records in a batch of its own.
///
/// Keys are partitioned as Java's producers do it. `acks=all` is only as safe as the topic's `min.insync.replicas`.
///
/// CloudEvents attributes have the prefix `ce_`, and `datacontenttype` is the header `content-type`.
pub struct Kafka {
    config: ClientConfig,
    oauth: Option<TokenSource>,
    batching: Reconnecting<Producer>,
    /// The producer that puts each record into a batch of its own. It connects at the first refusal.
    single: Reconnecting<Producer>,
}

impl Kafka {
    /// A publisher for these bootstrap servers, such as `a:9092,b:9092`. It connects when it is first used, and creates
    /// no topic.
    #[must_use]
    pub fn new(servers: impl Into<String>) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", servers);
        for (property, value) in DEFAULTS {
            config.set(property, value);
        }
        Self {
            config,
            oauth: None,
            batching: Reconnecting::new(),
            single: Reconnecting::new(),
        }
    }

    /// Sets one of librdkafka's properties, other than `enable.idempotence` and `acks`. A wrong one makes the broker
    /// unavailable, with an error that names it.
    #[must_use]
    pub fn set(mut self, property: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.set(property, value);
        self
    }

    /// Authenticates with SASL/OAUTHBEARER, as Amazon MSK's IAM needs. `fetch` returns a token and the time when it
    /// expires, within ten seconds. Each client calls it when it connects, and again before its token expires.
    ///
    /// This needs rdkafka's feature `ssl`, and `security.protocol` defaults to `SASL_SSL`.
    #[must_use]
    pub fn oauth<F, E>(mut self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, SystemTime), E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.oauth = Some(TokenSource::new(&mut self.config, fetch));
        self
    }

    /// The client reconnects by itself, but an idempotent producer that has lost track of its records may stay broken.
    /// So the producer is replaced like any other connection.
    async fn send(
        &self,
        producer: &Reconnecting<Producer>,
        fixed: &[(&str, &str)],
        event: &Outgoing,
    ) -> Result<(), PublishError> {
        let open = producer.open(|| async { self.create(fixed) }).await?;
        open.watch(open.send(event)).await
    }

    fn create(&self, fixed: &[(&str, &str)]) -> Result<Producer, Failure> {
        let mut config = self.config.clone();
        for (property, value) in DURABLE.iter().chain(fixed) {
            config.set(*property, *value);
        }
        let tokens = Tokens::new(self.oauth.as_ref());
        let producer = config.create_with_context(tokens.clone()).map_err(|mut error| {
            // The value of a property that is refused may be a password.
            if let KafkaError::ClientConfig(.., value) = &mut error {
                value.clear();
            }
            error
        });
        Ok(Producer(Some(producer?), tokens))
    }
}

impl Publisher for Kafka {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        match self.send(&self.batching, &[], event).await {
            // The broker refuses a batch as a whole, such as for one record without a key on a compacted topic.
            Err(PublishError::Refused(_)) => Box::pin(self.send(&self.single, &SINGLE, event)).await,
            answer => answer,
        }
    }

    /// A record whose batch is refused is sent again in a batch of its own.
    fn isolates_refusals(&self) -> bool {
        true
    }
}

/// The option is only empty while the producer is dropped.
struct Producer(Option<FutureProducer<Tokens>>, Tokens);

impl Producer {
    async fn send(&self, event: &Outgoing) -> Result<(), PublishError> {
        let producer = self
            .0
            .as_ref()
            .ok_or_else(|| PublishError::unavailable("the producer has stopped"))?;
        let headers = headers::all(event, "ce_").fold(OwnedHeaders::new(), |all, (name, value)| {
            all.insert(Header {
                key: &name,
                value: Some(value),
            })
        });
        let mut record = FutureRecord::to(event.topic())
            .payload(event.payload())
            .headers(headers);
        record.key = event.key();
        let delivery = producer
            .send_result(record)
            .map_err(|(error, _)| classify(error, &self.1))?;
        let report = delivery.await.map_err(PublishError::unavailable)?;
        report.map(drop).map_err(|(error, _)| classify(error, &self.1))
    }
}

/// Dropping the client waits for its threads, which must not hold up the relay.
impl Drop for Producer {
    fn drop(&mut self) {
        if let (Some(producer), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            runtime.spawn_blocking(|| drop(producer));
        }
    }
}

fn classify(error: KafkaError, tokens: &Tokens) -> PublishError {
    match error.rdkafka_error_code() {
        Some(
            Code::UnknownTopic
            | Code::UnknownTopicOrPartition
            | Code::UnknownPartition
            | Code::InvalidTopic
            | Code::TopicAuthorizationFailed
            | Code::MessageSizeTooLarge
            | Code::MessageBatchTooLarge
            | Code::InvalidRecord
            | Code::PolicyViolation,
        ) => PublishError::refused(error),
        _ => PublishError::unavailable(tokens.explain(error)),
    }
}

/// Leaves out the properties, which may have a password.
impl fmt::Debug for Kafka {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kafka").finish_non_exhaustive()
    }
}
