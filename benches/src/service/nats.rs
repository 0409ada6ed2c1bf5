//! A throw-away NATS server, and the backlogs on it.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, AckKind, stream};
use async_nats::{Client, ConnectOptions, HeaderMap};
use futures_util::TryStreamExt as _;
use tempfile::TempDir;
use tokio::time::timeout;

use crate::draining::work::Payment;

pub(super) struct Nats {
    url: String,
    client: Client,
    context: jetstream::Context,
    _server: Server,
    _directory: TempDir,
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A stream and its durable consumer, which both have this name.
pub(super) struct Backlog<'a> {
    nats: &'a Nats,
    name: String,
    pub(super) consumer: PullConsumer,
    pub(super) length: usize,
}

impl Nats {
    pub(super) async fn start() -> Result<Self> {
        let directory = TempDir::new()?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let server = Command::new("nats-server")
            .args(["-js", "-a", "127.0.0.1", "-p", &port.to_string(), "-sd"])
            .arg(directory.path())
            .stderr(Stdio::null())
            .spawn()
            .map(Server)
            .context("cannot start `nats-server`")?;
        let url = format!("nats://127.0.0.1:{port}");
        let connected = async {
            let client = ConnectOptions::new().retry_on_initial_connect().connect(&url).await?;
            client.flush().await?;
            anyhow::Ok(client)
        };
        let client = timeout(Duration::from_secs(30), Box::pin(connected)).await;
        let client = client.context("`nats-server` does not answer")??;
        Ok(Self {
            url,
            context: jetstream::new(client.clone()),
            client,
            _server: server,
            _directory: directory,
        })
    }

    /// Stores the payments in a new stream, with ids that no other turn has.
    pub(super) async fn publish(&self, payments: &[Payment]) -> Result<Backlog<'_>> {
        let name = format!("{:016x}", fastrand::u64(..));
        let stream = self.context.create_stream(name.as_str()).await?;
        // Waiting for the last message of each chunk keeps the server's queue short.
        for chunk in payments.chunks(1000) {
            for (payment, left) in chunk.iter().zip((0..chunk.len()).rev()) {
                let mut headers = HeaderMap::new();
                headers.insert(NATS_MESSAGE_ID, format!("{name}{:016}", payment.number));
                let subject = name.clone();
                let payload = serde_json::to_vec(payment)?.into();
                if left == 0 {
                    self.context
                        .publish_with_headers(subject, headers, payload)
                        .await?
                        .await?;
                } else {
                    self.client.publish_with_headers(subject, headers, payload).await?;
                }
            }
        }
        let consumer = durable(&stream, &name, payments.len()).await?;
        Ok(Backlog {
            nats: self,
            name,
            consumer,
            length: payments.len(),
        })
    }
}

/// A consumer like the one that a service declares, except that the whole backlog may be unacknowledged.
async fn durable(stream: &stream::Stream, name: &str, length: usize) -> Result<PullConsumer> {
    let config = pull::Config {
        durable_name: Some(name.to_owned()),
        max_ack_pending: i64::try_from(length)?.max(10_000),
        ..pull::Config::default()
    };
    let consumer = stream.create_consumer(config).await?;
    let stored = consumer.cached_info().num_pending;
    ensure!(
        stored == u64::try_from(length)?,
        "NATS has {stored} of {length} messages"
    );
    Ok(consumer)
}

impl Backlog<'_> {
    pub(super) fn broker(&self) -> idem_consume::nats::Stream {
        idem_consume::nats::Stream::new(&self.nats.url, &self.name, &self.name)
    }

    /// Takes every message and gives it back, so that its next delivery is a redelivery.
    pub(super) async fn deliver_and_reject(&self) -> Result<()> {
        let mut taken = Vec::new();
        while taken.len() < self.length {
            let batch = self
                .consumer
                .fetch()
                .max_messages((self.length - taken.len()).min(1000));
            let batch: Vec<_> = batch
                .messages()
                .await?
                .try_collect()
                .await
                .map_err(|error| anyhow!(error))?;
            ensure!(!batch.is_empty(), "NATS has delivered only a part of the backlog");
            taken.extend(batch);
        }
        let last = taken.pop().and_then(|message| message.reply.clone());
        for message in taken {
            message
                .ack_with(AckKind::Nak(None))
                .await
                .map_err(|error| anyhow!(error))?;
        }
        // The server answers this one once it has handled the others.
        let last = last.context("the backlog is empty")?;
        self.nats.client.request(last, AckKind::Nak(None).into()).await?;
        Ok(())
    }

    pub(super) async fn remove(self) -> Result<()> {
        self.nats.context.delete_stream(&self.name).await?;
        Ok(())
    }
}
