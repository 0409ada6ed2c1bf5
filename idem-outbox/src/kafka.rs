//! The publisher for Kafka.

use std::fmt;
use std::time::SystemTime;

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_connect::kafka::{Context, TokenSource, check};
use rdkafka::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, FutureProducer, FutureRecord};
use tokio::runtime::Handle;

use crate::headers;
use crate::reconnecting::{Failure, Reconnecting};

const DEFAULTS: [(&str, &str); 8] = [
    // Send batches almost at once. The outbox relay has only one event of each key in flight, so a long linger would
    // limit that key's rate.
    ("linger.ms", "1"),
    // Use the Java client's small default, so that a large event gets a batch of its own. The broker refuses a batch as
    // a whole, so an oversized event would otherwise fail its neighbours.
    ("batch.size", "16384"),
    // Raise the client's limit, so that the broker decides what is too large.
    ("message.max.bytes", "2000000"),
    // Partition as Java's producers do, so that a key keeps its partition if Debezium takes over.
    ("partitioner", "murmur2_random"),
    ("allow.auto.create.topics", "false"),
    // Keep these two timeouts in this order, and both below the relay's own timeout. An event for an unknown topic then
    // fails with that error, instead of timing out.
    ("topic.metadata.propagation.max.ms", "2000"),
    ("message.timeout.ms", "20000"),
    // Refresh the metadata every ten seconds, so that a missing topic is noticed soon after it is created.
    ("topic.metadata.refresh.interval.ms", "10000"),
];

/// The properties that users cannot override.
const DURABLE: [(&str, &str); 2] = [("enable.idempotence", "true"), ("acks", "all")];

/// The properties of the producer that sends each record in its own batch.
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
///
/// # Examples
///
/// In a service, pass the publisher to `Service::publish_to`. Without one, run the outbox's relay yourself:
///
/// ```no_run
/// # use idem_outbox::Kafka;
/// use idem::Outbox;
///
/// async fn relay(
///     pool: &sqlx::PgPool,
///     stop: impl Future<Output = ()> + Send,
/// ) -> Result<(), idem::Error> {
///     let outbox = Outbox::new(pool);
///     outbox.migrate().await?;
///     let publisher = Kafka::new("localhost:9092");
///     outbox.relay(publisher).on_error(|error| eprintln!("{error}")).run(stop).await
/// }
/// ```
///
/// # Failures
///
/// A refusal, as listed above, uses up one of the event's attempts. Any other failure, such as a lost connection or
/// wrong credentials, is an outage: it uses up no attempts, and is reported to the relay's `on_error` until it ends.
pub struct Kafka {
    config: ClientConfig,
    oauth: Option<TokenSource>,
    batching: Reconnecting<Producer>,
    /// The producer that puts each record into a batch of its own. It connects only when the broker first refuses a
    /// record.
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

    /// Sets one of librdkafka's properties, other than `enable.idempotence` and `acks`. A wrong one keeps the relay
    /// from starting, with an error that names it.
    #[must_use]
    pub fn set(mut self, property: impl Into<String>, value: impl Into<String>) -> Self {
        self.config.set(property, value);
        self
    }

    /// Authenticates with SASL/OAUTHBEARER, as Amazon MSK's IAM needs. `fetch` returns a token and the time when it
    /// expires, within ten seconds. Each client calls it when it connects, and again before its token expires.
    ///
    /// This needs the feature `tls`, and `security.protocol` defaults to `SASL_SSL`.
    #[must_use]
    pub fn oauth<F, E>(mut self, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, SystemTime), E>> + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        self.oauth = Some(TokenSource::new(&mut self.config, fetch));
        self
    }

    /// Sends the event through `producer`, which is created on demand with the `fixed` properties. After an outage the
    /// producer is replaced: librdkafka reconnects by itself, but an idempotent producer that lost track of its records
    /// may stay broken.
    async fn send(
        &self,
        producer: &Reconnecting<Producer>,
        fixed: &[(&str, &str)],
        event: &Outgoing,
    ) -> Result<(), PublishError> {
        let open = producer.open(|| async { self.create(fixed) }).await?;
        open.watch(open.send(event)).await
    }

    fn config(&self, fixed: &[(&str, &str)]) -> ClientConfig {
        let mut config = self.config.clone();
        for (property, value) in DURABLE.iter().chain(fixed) {
            config.set(*property, *value);
        }
        config
    }

    fn create(&self, fixed: &[(&str, &str)]) -> Result<Producer, Failure> {
        let config = self.config(fixed);
        let context = Context::new(self.oauth.as_ref());
        let producer = config.create_with_context(context.clone()).map_err(|mut error| {
            // Remove the refused property's value from the error, since it may be a password.
            if let KafkaError::ClientConfig(.., value) = &mut error {
                value.clear();
            }
            error
        });
        Ok(Producer {
            client: Some(producer?),
            context,
        })
    }
}

impl Publisher for Kafka {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        match self.send(&self.batching, &[], event).await {
            // Retry the record in its own batch, because another record may have caused the refusal. For example, one
            // keyless record on a compacted topic fails its whole batch.
            Err(PublishError::Refused(_)) => Box::pin(self.send(&self.single, &SINGLE, event)).await,
            answer => answer,
        }
    }

    /// No event is refused because of another one: if the broker refuses a batch, each record is sent again in a batch
    /// of its own.
    fn isolates_refusals(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<(), Failure> {
        check::<BaseProducer>(&self.config(&[]))
    }
}

struct Producer {
    /// `None` only during `drop`.
    client: Option<FutureProducer<Context>>,
    context: Context,
}

impl Producer {
    /// Sends one event, and waits for the broker's acknowledgement. An error is either a refusal of this event, or says
    /// that the broker is unavailable; `classify` decides which.
    async fn send(&self, event: &Outgoing) -> Result<(), PublishError> {
        let producer = self
            .client
            .as_ref()
            .ok_or_else(|| PublishError::unavailable("the producer has stopped"))?;

        // Send the event's own headers, and its CloudEvents attributes with the prefix `ce_`.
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

        // Queue the record in the client, and then wait for its delivery report.
        let delivery = producer
            .send_result(record)
            .map_err(|(error, _)| classify(error, &self.context))?;
        let report = delivery.await.map_err(PublishError::unavailable)?;
        report.map(drop).map_err(|(error, _)| classify(error, &self.context))
    }
}

/// Drops the client on a blocking thread, because the drop waits for librdkafka's threads and would hold up the relay.
impl Drop for Producer {
    fn drop(&mut self) {
        if let (Some(producer), Ok(runtime)) = (self.client.take(), Handle::try_current()) {
            runtime.spawn_blocking(|| drop(producer));
        }
    }
}

/// Tells a refusal of this record, which counts as an attempt, from an outage, which does not.
fn classify(error: KafkaError, context: &Context) -> PublishError {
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
        _ => PublishError::unavailable(context.explain(error)),
    }
}

/// Leaves out the properties, which may have a password.
impl fmt::Debug for Kafka {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kafka").finish_non_exhaustive()
    }
}
