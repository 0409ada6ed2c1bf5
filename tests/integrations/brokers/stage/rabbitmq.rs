//! How a test publishes to RabbitMQ, and inspects what is left there.

use futures_util::future::join_all;
use lapin::options::{
    BasicGetOptions, BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions, QueueBindOptions,
    QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ExchangeKind};

use super::{Sent, Worker, until};

const LIVE: [&str; 4] = ["", ".wait.short", ".wait.medium", ".wait.long"];

/// A test's queues on the shared server.
pub(crate) struct Rabbit {
    name: String,
    pub(crate) channel: Channel,
    _connection: Connection,
}

impl Rabbit {
    pub(crate) fn url() -> String {
        std::env::var("IDEM_TEST_AMQP").unwrap_or_else(|_| "amqp://guest:guest@127.0.0.1:5672/%2f".to_owned())
    }

    pub(crate) async fn new(name: &str) -> Self {
        Self::at(&Self::url(), name).await
    }

    pub(crate) async fn at(url: &str, name: &str) -> Self {
        let connection = Connection::connect(url, ConnectionProperties::default()).await;
        let connection = connection.expect("RabbitMQ does not answer: run `./test.sh --full`, or set IDEM_TEST_AMQP");
        let channel = connection.create_channel().await.unwrap();
        channel.confirm_select(ConfirmSelectOptions::default()).await.unwrap();
        Self {
            name: name.to_owned(),
            channel,
            _connection: connection,
        }
    }

    pub(crate) async fn publish(&self, messages: &[Sent]) {
        let name = || self.name.as_str().into();
        let none = FieldTable::default;
        let options = ExchangeDeclareOptions {
            auto_delete: true,
            ..ExchangeDeclareOptions::default()
        };
        self.channel
            .exchange_declare(name(), ExchangeKind::Fanout, options, none())
            .await
            .unwrap();
        self.channel
            .queue_bind(name(), name(), "".into(), QueueBindOptions::default(), none())
            .await
            .unwrap();
        for messages in messages.chunks(1000) {
            let mut confirmations = Vec::new();
            for message in messages {
                let id = message.id.iter().map(|id| id.as_str().into());
                let properties = id.fold(BasicProperties::default(), BasicProperties::with_message_id);
                let key = message.key.to_string().into();
                let options = BasicPublishOptions::default();
                let published = self
                    .channel
                    .basic_publish(name(), key, options, &message.payload, properties);
                confirmations.push(published.await.unwrap());
            }
            for confirmation in join_all(confirmations).await {
                assert_eq!(confirmation.unwrap(), Confirmation::Ack(None));
            }
        }
    }

    /// Declares the queue with this suffix as an operator would.
    pub(crate) async fn create(&self, suffix: &str, arguments: &[(&str, AMQPValue)]) {
        let mut table = FieldTable::default();
        for (name, value) in arguments {
            table.insert((*name).into(), value.clone());
        }
        let name = format!("{}{suffix}", self.name).into();
        let declared = self.channel.queue_declare(name, QueueDeclareOptions::durable(), table);
        declared.await.expect(suffix);
    }

    /// The ready messages and the consumers of the queue with this suffix.
    pub(crate) async fn count(&self, suffix: &str) -> (usize, u32) {
        let name = format!("{}{suffix}", self.name);
        let options = QueueDeclareOptions::default().passive();
        let queue = self
            .channel
            .queue_declare(name.into(), options, FieldTable::default())
            .await
            .unwrap();
        (queue.message_count() as usize, queue.consumer_count())
    }

    pub(crate) async fn backlog(&self) -> usize {
        until("the broker to notice", async || self.count("").await.1 == 0).await;
        self.ready().await
    }

    async fn ready(&self) -> usize {
        join_all(LIVE.map(|suffix| self.count(suffix)))
            .await
            .iter()
            .map(|(ready, _)| ready)
            .sum()
    }

    /// AMQP does not tell how many messages are unacknowledged, but they are ready again while the consumer pauses.
    pub(crate) async fn until_settled(&self, worker: &mut Worker) {
        until("empty queues", async || {
            if self.ready().await > 0 || !worker.is_health("unsettled: 0,") {
                return false;
            }
            worker.tell("pause").await;
            worker.until_health("is_connected: false").await;
            if self.backlog().await == 0 {
                return true;
            }
            worker.tell("resume").await;
            worker.until_health("is_connected: true").await;
            false
        })
        .await;
    }

    pub(crate) async fn copies(&self) -> Vec<(Vec<u8>, String)> {
        let queue = format!("{}.dead", self.name);
        let mut copies = Vec::new();
        let options = BasicGetOptions { no_ack: true };
        while let Some(got) = self.channel.basic_get(queue.as_str().into(), options).await.unwrap() {
            let headers = got.delivery.properties.headers().clone().unwrap_or_default();
            let reason = headers
                .inner()
                .get("idem-reason")
                .and_then(|reason| reason.as_long_string());
            copies.push((got.delivery.data, reason.map_or_default(ToString::to_string)));
        }
        copies
    }

    pub(crate) async fn delete(&self, suffix: &str) {
        let queue = format!("{}{suffix}", self.name).into();
        self.channel
            .queue_delete(queue, QueueDeleteOptions::default())
            .await
            .ok();
    }
}

impl Drop for Rabbit {
    fn drop(&mut self) {
        let deleted = join_all(LIVE.iter().chain(&[".dead"]).map(|suffix| self.delete(suffix)));
        tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(deleted));
    }
}
