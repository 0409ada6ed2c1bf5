//! The relay's broker: a stream in files on a NATS server of its own, or a durable classic queue on RabbitMQ. Nothing
//! consumes the events.

use anyhow::Result;
use async_nats::jetstream;
use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_outbox::{Nats, RabbitMq};
use idem_tests::own::MessageServer;
use lapin::options::{QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::FieldTable;
use lapin::{Connection, ConnectionProperties};

pub(super) const TOPIC: &str = "idem-bench";
pub(super) const NOWHERE: &str = "idem-bench-nowhere";

pub(super) enum Broker {
    Nats {
        publisher: Box<Nats>,
        _server: Box<MessageServer>,
    },
    Rabbit {
        publisher: Box<RabbitMq>,
        connection: Box<Connection>,
    },
}

impl Broker {
    pub(super) async fn start(name: &str) -> Result<Self> {
        if name == "NATS" {
            let server = Box::new(MessageServer::nats());
            let client = Box::pin(async_nats::connect(server.url())).await?;
            jetstream::new(client).create_stream(TOPIC).await?;
            return Ok(Self::Nats {
                publisher: Box::new(Nats::new(server.url())),
                _server: server,
            });
        }
        let url = std::env::var("IDEM_TEST_AMQP").unwrap_or_else(|_| "amqp://127.0.0.1/%2f".to_owned());
        let connection = Box::new(Connection::connect(&url, ConnectionProperties::default()).await?);
        let channel = connection.create_channel().await?;
        let durable = QueueDeclareOptions::durable();
        channel
            .queue_declare(TOPIC.into(), durable, FieldTable::default())
            .await?;
        let publisher = Box::new(RabbitMq::new(url, ""));
        Ok(Self::Rabbit { publisher, connection })
    }

    pub(super) async fn remove(self) -> Result<()> {
        if let Self::Rabbit { connection, .. } = self {
            let channel = connection.create_channel().await?;
            channel
                .queue_delete(TOPIC.into(), QueueDeleteOptions::default())
                .await?;
        }
        Ok(())
    }
}

impl Publisher for Broker {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        match self {
            Self::Nats { publisher, .. } => publisher.publish(event).await,
            Self::Rabbit { publisher, .. } => publisher.publish(event).await,
        }
    }
}
