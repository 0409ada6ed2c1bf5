//! Finds and creates topics.

use std::thread;
use std::time::{Duration, Instant};

use idem_connect::kafka::Context;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::metadata::{Metadata, MetadataTopic};
use rdkafka::producer::{FutureProducer, Producer as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::connection::{Layout, REQUEST_TIMEOUT, Settings};
use crate::error::Error;

pub(super) struct Admin {
    /// The client for metadata requests. It is a producer, because rdkafka's admin client never fetches an OAuth token.
    finder: FutureProducer<Context>,
    context: Context,
    pub(super) settings: Settings,
    /// Cancelled when nobody waits for the answer any more.
    abandoned: CancellationToken,
}

/// Checks that the topic and the topic for dead letters exist, and creates them if the user called `declare`.
pub(super) async fn prepare(settings: &Settings) -> Result<(), Error> {
    on_a_thread(settings, declare).await
}

/// Runs `work` with an `Admin` on a new thread, because rdkafka's client blocks, even when it is dropped.
/// `spawn_blocking` is avoided because a runtime that shuts down would wait for it.
pub(super) async fn on_a_thread<T: Send + 'static>(
    settings: &Settings,
    work: impl AsyncFnOnce(&Admin) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let abandoned = CancellationToken::new();
    let runtime = Handle::current();
    let (result_tx, result_rx) = oneshot::channel();
    let _abandon = abandoned.clone().drop_guard();

    let context = settings.context();
    let admin = Admin {
        finder: settings.create(context.clone())?,
        context,
        settings: settings.clone(),
        abandoned,
    };

    let working = thread::Builder::new().name("idem-admin".to_owned()).spawn(move || {
        if let Some(result) = runtime.block_on(admin.abandoned.run_until_cancelled(work(&admin))) {
            result_tx.send(result).ok();
        }
    });
    working.map_err(Error::cannot("start a thread"))?;
    result_rx.await.map_err(Error::cannot("ask Kafka"))?
}

/// Makes sure that the consumer's topic and its dead-letter topic, if any, exist. A missing one is created if the user
/// called `declare`, and is an error otherwise.
async fn declare(admin: &Admin) -> Result<(), Error> {
    let settings = &admin.settings;
    for topic in std::iter::once(&settings.topic).chain(&settings.dead_letters) {
        // Look the topic up first, so that an existing topic needs no permission to create topics.
        match (admin.find(topic, true)?, settings.declared) {
            (Some(_), _) => {}
            (None, Some(Layout { partitions, replicas })) => {
                let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(replicas));
                let action = format!("create the topic `{topic}`");
                let remedy = "that is not possible with `oauth`, so create it yourself";
                let client = admin.client()?.ok_or_else(|| Error::cannot(&action)(remedy))?;
                let created = client.create_topics([&new], &options()).await;

                // Another process may have created the topic meanwhile, which is no error.
                match created.map_err(Error::cannot(&action))?.pop() {
                    Some(Err((_, code))) if code != RDKafkaErrorCode::TopicAlreadyExists => {
                        return Err(Error::cannot(action)(code));
                    }
                    _ => {}
                }
            }
            (None, None) => return Err(missing(topic)),
        }
    }
    Ok(())
}

impl Admin {
    /// Creates an admin client. Returns `None` under OAuth, because rdkafka cannot give that client a token.
    pub(super) fn client(&self) -> Result<Option<AdminClient<Context>>, Error> {
        if self.settings.oauth.is_some() {
            return Ok(None);
        }
        self.settings.create(self.context.clone()).map(Some)
    }

    /// Fetches the topic's metadata, or returns `None` if the topic does not exist. A request cannot be cancelled, so
    /// this retries with growing timeouts, and stops early if the caller is gone. Without `waits`, it also stops once
    /// the connections to all brokers have failed.
    pub(super) fn find(&self, topic: &str, waits: bool) -> Result<Option<Metadata>, Error> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut wait = Duration::from_millis(500);
        loop {
            let until = deadline.min(Instant::now() + wait);
            let left = || until.saturating_duration_since(Instant::now());
            let metadata = self.finder.client().fetch_metadata(Some(topic), left());
            // Do not give up at the first failure: a name may have another address, which the client tries next.
            let is_hopeless = !waits && wait >= Duration::from_secs(2) && self.context.have_all_failed();
            if metadata.is_ok() || until == deadline || is_hopeless || self.abandoned.is_cancelled() {
                let found = metadata.and_then(|metadata| {
                    if has_topic(&metadata)? {
                        Ok(Some(metadata))
                    } else {
                        Ok(None)
                    }
                });
                let found = found.map_err(|error| self.context.explain(error));
                return found.map_err(Error::cannot(format!("ask Kafka for the topic `{topic}`")));
            }
            thread::sleep(left());
            wait *= 2;
        }
    }
}

/// Whether the metadata of one topic says that it exists.
pub(super) fn has_topic(metadata: &Metadata) -> KafkaResult<bool> {
    let error = metadata.topics().first().and_then(MetadataTopic::error);
    match error.map(RDKafkaErrorCode::from) {
        None | Some(RDKafkaErrorCode::LeaderNotAvailable) => Ok(true),
        Some(RDKafkaErrorCode::UnknownTopicOrPartition) => Ok(false),
        Some(code) => Err(KafkaError::MetadataFetch(code)),
    }
}

pub(super) fn missing(topic: &str) -> Error {
    Error::cannot(format!("find the topic `{topic}`"))("create it, or call `declare(…)`")
}

pub(super) fn options() -> AdminOptions {
    AdminOptions::new().request_timeout(Some(REQUEST_TIMEOUT))
}
