//! How a test publishes to NATS, and inspects what is left there.

use async_nats::jetstream::{self, Context, consumer::Info};
use async_nats::{Client, HeaderMap};
use idem_tests::own::MessageServer;
use tokio::task::block_in_place;

use super::Sent;

/// A test's own server.
pub(crate) struct Nats {
    pub(crate) server: MessageServer,
    pub(crate) client: Client,
    pub(crate) context: Context,
    name: String,
}

impl Nats {
    pub(crate) async fn start(name: &str) -> Self {
        let server = block_in_place(MessageServer::nats);
        let client = Box::pin(async_nats::connect(server.url())).await.unwrap();
        let mut context = jetstream::new(client.clone());
        context.set_timeout(std::time::Duration::from_mins(1));
        Self {
            server,
            client,
            context,
            name: name.to_owned(),
        }
    }

    pub(crate) async fn publish(&self, messages: &[Sent]) {
        self.publish_with(messages, &HeaderMap::new()).await;
    }

    pub(crate) async fn publish_with(&self, messages: &[Sent], headers: &HeaderMap) {
        for messages in messages.chunks(500) {
            let mut confirmations = Vec::new();
            for message in messages {
                let mut headers = headers.clone();
                message.id.iter().for_each(|id| headers.insert("id", id.as_str()));
                let subject = format!("{}.{}", self.name, message.key);
                let payload = message.payload.clone();
                let published = self.context.publish_with_headers(subject, headers, payload.into());
                confirmations.push(published.await.unwrap());
            }
            for confirmation in confirmations {
                confirmation.await.unwrap();
            }
        }
    }

    pub(crate) async fn info(&self) -> Info {
        let stream = self.context.get_stream_no_info(&self.name).await.unwrap();
        stream.consumer_info("billing").await.unwrap()
    }

    pub(crate) async fn backlog(&self) -> usize {
        let info = self.info().await;
        info.num_ack_pending + usize::try_from(info.num_pending).unwrap()
    }

    pub(crate) async fn copies(&self) -> Vec<(Vec<u8>, String)> {
        let stream = self.context.get_stream(format!("{}-dead", self.name)).await.unwrap();
        let mut copies = Vec::new();
        for sequence in 1..=stream.cached_info().state.last_sequence {
            let copy = stream.get_raw_message(sequence).await.unwrap();
            let reason = copy.headers.get("idem-reason").map(ToString::to_string);
            copies.push((copy.payload.to_vec(), reason.unwrap_or_default()));
        }
        copies
    }
}
