//! The publisher for each broker, and the consumer of its events.

use std::time::Duration;

use idem::Outbox;
use idem::outbox::{Outgoing, PublishError, Publisher, Relay};
use idem_consume::{Consumer, Id, Order};
use idem_outbox::{Kafka, Nats, RabbitMq, Redis, Sqs};
use sqlx::{PgPool, Postgres};

use crate::{Kind, Setup, policy, sqs_client};

/// One of the five, so that the relay is compiled once.
pub enum AnyPublisher {
    /// To the default exchange.
    Rabbit(RabbitMq),
    /// Kafka.
    Kafka(Kafka),
    /// NATS JetStream.
    Nats(Box<Nats>),
    /// Redis Streams.
    Redis(Redis),
    /// SQS.
    Sqs(Sqs),
}

impl Publisher for AnyPublisher {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        match self {
            Self::Rabbit(publisher) => Box::pin(publisher.publish(event)).await,
            Self::Kafka(publisher) => Box::pin(publisher.publish(event)).await,
            Self::Nats(publisher) => Box::pin(publisher.publish(event)).await,
            Self::Redis(publisher) => Box::pin(publisher.publish(event)).await,
            Self::Sqs(publisher) => Box::pin(publisher.publish(event)).await,
        }
    }

    fn isolates_refusals(&self) -> bool {
        match self {
            Self::Rabbit(publisher) => publisher.isolates_refusals(),
            Self::Kafka(publisher) => publisher.isolates_refusals(),
            Self::Nats(publisher) => publisher.isolates_refusals(),
            Self::Redis(publisher) => publisher.isolates_refusals(),
            Self::Sqs(publisher) => publisher.isolates_refusals(),
        }
    }
}

impl Setup {
    /// A publisher for the broker.
    #[must_use]
    pub fn publisher(&self) -> AnyPublisher {
        match self.kind {
            Kind::Rabbit => AnyPublisher::Rabbit(RabbitMq::new(&self.broker, "")),
            Kind::Kafka => AnyPublisher::Kafka(
                Kafka::new(&self.broker)
                    .set("message.timeout.ms", "5000")
                    .set("reconnect.backoff.max.ms", "500")
                    // Asked for an offset inside a batch, Tansu skips the rest of it.
                    .set("batch.num.messages", "1"),
            ),
            Kind::Nats => AnyPublisher::Nats(Box::new(Nats::new(&self.broker))),
            Kind::Redis => AnyPublisher::Redis(Redis::new(&self.broker)),
            Kind::Sqs => AnyPublisher::Sqs(Sqs::new(&sqs_client(&self.broker))),
        }
    }

    /// A relay with a short lease, for which one refusal makes a dead letter.
    pub fn relay(&self, pool: &PgPool) -> Relay<Postgres, AnyPublisher> {
        let relay = Outbox::new(pool).relay(self.publisher());
        let relay = relay.attempts(1).lease(Duration::from_secs(2));
        relay.on_error(|error| println!("relay: {error}"))
    }

    /// The topic that leads to the queue, topic or stream.
    #[must_use]
    pub fn destination(&self) -> String {
        match self.kind {
            Kind::Nats => format!("{}.events", self.name),
            _ => self.name.clone(),
        }
    }

    /// A consumer of events.
    pub fn receiver(&self) -> Consumer {
        let consumer = match self.kind {
            Kind::Rabbit => Consumer::new("receiver", self.queue(), Id::Producer),
            Kind::Kafka => Consumer::new("receiver", self.topic(), Id::Event),
            Kind::Nats => Consumer::new("receiver", self.nats(), Id::Producer),
            Kind::Redis => Consumer::new("receiver", self.redis(), Id::Event),
            Kind::Sqs => Consumer::new("receiver", self.sqs(), Id::Event),
        };
        consumer.order(Order::EventKey).policy(&policy())
    }
}
