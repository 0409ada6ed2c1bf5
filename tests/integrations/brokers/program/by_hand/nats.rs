//! A consumer of NATS that uses the client directly, without `idem-consume`.

use std::time::Duration;

use anyhow::{Context as _, anyhow};
use async_nats::connection::State;
use async_nats::jetstream::{self, AckKind, Context, consumer::PullConsumer};
use async_nats::{Client, HeaderMap};
use futures_util::StreamExt as _;
use idem_consume_tests::Setup;

use super::lease::{Api, Fetched, News};

pub(super) struct Nats {
    client: Client,
    context: Context,
    consumer: PullConsumer,
}

impl Api for Nats {
    async fn connect(setup: &Setup) -> anyhow::Result<Self> {
        let client = Box::pin(async_nats::connect(&setup.broker)).await?;
        let context = jetstream::new(client.clone());
        let consumer = context.get_consumer_from_stream("billing", &setup.name).await?;
        Ok(Self {
            client,
            context,
            consumer,
        })
    }

    async fn fetch(&self, room: usize, mut pass: impl FnMut(Fetched) + Send) -> anyhow::Result<()> {
        let batch = self.consumer.batch().max_messages(room).expires(Duration::from_secs(1));
        let mut messages = batch.messages().await?;
        while let Some(message) = messages.next().await {
            let message = message.map_err(|error| anyhow!(error))?;
            let id = message.headers.as_ref().and_then(|headers| headers.get("id"));
            pass(Fetched {
                handle: message.reply.as_ref().context("a subject to reply to")?.to_string(),
                id: id.map(ToString::to_string),
                key: message.subject.as_bytes().to_vec(),
                payload: message.payload.to_vec(),
                is_redelivered: message.info().map_err(|error| anyhow!(error))?.delivered > 1,
            });
        }
        anyhow::ensure!(self.client.connection_state() == State::Connected, "disconnected");
        Ok(())
    }

    async fn tell(&self, handles: &[String], news: News) -> anyhow::Result<()> {
        let kind = match news {
            News::Done => AckKind::Ack,
            News::Alive => AckKind::Progress,
            News::Returned => AckKind::Nak(None),
        };
        let (last, others) = handles.split_last().context("a message")?;
        for handle in others {
            self.client.publish(handle.clone(), kind.into()).await?;
        }
        self.client.request(last.clone(), kind.into()).await?;
        Ok(())
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        let mut headers = HeaderMap::new();
        let payload = payload.to_vec().into();
        headers.insert("idem-reason", reason);
        let published = self.context.publish_with_headers("dead", headers, payload).await?;
        published.await?;
        Ok(())
    }
}
