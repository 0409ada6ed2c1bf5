//! A consumer of RabbitMQ that uses the client directly, without `idem-consume`.

use std::sync::Arc;

use anyhow::Context as _;
use futures_util::StreamExt as _;
use idem_consume_tests::Setup;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Acker, BasicProperties, Channel, Confirmation, ConnectionProperties, Consumer};
use tokio_util::sync::CancellationToken;

use super::{Arrival, Connection, Ticket};

pub(super) struct Rabbit {
    connection: lapin::Connection,
    deliveries: Consumer,
    shared: Arc<Shared>,
    released: CancellationToken,
}

struct Shared {
    channel: Channel,
    dead: String,
}

impl Connection for Rabbit {
    type Ticket = Tag;

    async fn open(setup: &Setup, released: CancellationToken) -> anyhow::Result<Self> {
        let connection = lapin::Connection::connect(&setup.broker, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        channel.basic_qos(setup.window, BasicQosOptions::default()).await?;
        let queue = setup.name.as_str().into();
        let options = BasicConsumeOptions::default();
        let deliveries = channel
            .basic_consume(queue, "".into(), options, FieldTable::default())
            .await?;
        let dead = format!("{}.dead", setup.name);
        Ok(Self {
            connection,
            deliveries,
            shared: Arc::new(Shared { channel, dead }),
            released,
        })
    }

    async fn next(&mut self) -> anyhow::Result<Arrival<Tag>> {
        let delivery = self.deliveries.next().await.context("the subscription has ended")??;
        Ok(Arrival {
            id: delivery.properties.message_id().as_ref().map(ToString::to_string),
            key: delivery.routing_key.as_str().into(),
            payload: delivery.data,
            is_redelivered: delivery.redelivered,
            released: self.released.clone(),
            ticket: Tag(delivery.acker, Arc::clone(&self.shared)),
        })
    }

    async fn close(self) -> anyhow::Result<()> {
        self.shared.channel.close(200, "stopped".into()).await?;
        Ok(self.connection.close(200, "stopped".into()).await?)
    }
}

pub(super) struct Tag(Acker, Arc<Shared>);

impl Ticket for Tag {
    async fn acknowledge(&self) -> bool {
        self.0.ack(BasicAckOptions::default()).await.unwrap_or(false)
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        let Shared { channel, dead } = &*self.1;
        let mut headers = FieldTable::default();
        headers.insert("idem-reason".into(), AMQPValue::LongString(reason.into()));
        let properties = BasicProperties::default().with_headers(headers).with_delivery_mode(2);
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let published = channel.basic_publish("".into(), dead.as_str().into(), options, payload, properties);
        let confirmation = published.await?.await?;
        anyhow::ensure!(confirmation == Confirmation::Ack(None), "the copy was refused");
        Ok(())
    }
}
