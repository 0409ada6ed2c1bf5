//! Finds and creates topics.

use std::thread;
use std::time::{Duration, Instant};

use idem_connect::kafka::Tokens;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::metadata::{Metadata, MetadataTopic};
use rdkafka::producer::{FutureProducer, Producer as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::connection::{REQUEST_TIMEOUT, Settings};
use crate::error::Error;

pub(super) struct Admin {
    /// A producer asks for metadata, because rdkafka's admin client never fetches an OAuth token.
    finder: FutureProducer<Tokens>,
    tokens: Tokens,
    pub(super) settings: Settings,
    /// Cancelled when nobody waits for the answer any more.
    abandoned: CancellationToken,
}

pub(super) async fn prepare(settings: &Settings) -> Result<(), Error> {
    on_a_thread(settings, declare).await
}

/// Runs the work on a thread of its own, since the client blocks, also when it is dropped. A runtime that shuts down
/// would wait for `spawn_blocking`.
pub(super) async fn on_a_thread<T: Send + 'static>(
    settings: &Settings,
    work: impl AsyncFnOnce(&Admin) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let (abandoned, runtime, (answer, answered)) = (CancellationToken::new(), Handle::current(), oneshot::channel());
    let _abandon = abandoned.clone().drop_guard();
    let tokens = settings.tokens();
    let admin = Admin {
        finder: settings.create(tokens.clone())?,
        tokens,
        settings: settings.clone(),
        abandoned,
    };
    let working = thread::Builder::new().name("idem-admin".to_owned()).spawn(move || {
        if let Some(result) = runtime.block_on(admin.abandoned.run_until_cancelled(work(&admin))) {
            answer.send(result).ok();
        }
    });
    working.map_err(Error::cannot("start a thread"))?;
    answered.await.map_err(Error::cannot("ask Kafka"))?
}

async fn declare(admin: &Admin) -> Result<(), Error> {
    let settings = &admin.settings;
    for topic in std::iter::once(&settings.topic).chain(&settings.dead_letters) {
        // Asking first needs no right to create topics where they exist.
        match (admin.find(topic)?, settings.declared) {
            (Some(_), _) => {}
            (None, Some((partitions, replicas))) => {
                let new = NewTopic::new(topic, partitions, TopicReplication::Fixed(replicas));
                let action = format!("create the topic `{topic}`");
                let remedy = "that is not possible with `oauth`, so create it yourself";
                let client = admin.client()?.ok_or_else(|| Error::cannot(&action)(remedy))?;
                let created = client.create_topics([&new], &options()).await;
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
    /// A new admin client, unless it would need an OAuth token.
    pub(super) fn client(&self) -> Result<Option<AdminClient<Tokens>>, Error> {
        let create = || self.settings.create(self.tokens.clone());
        self.settings.oauth.is_none().then(create).transpose()
    }

    /// The topic's metadata, if it exists. A request cannot be cancelled, so the first ones have short timeouts.
    pub(super) fn find(&self, topic: &str) -> Result<Option<Metadata>, Error> {
        let (deadline, mut wait) = (Instant::now() + REQUEST_TIMEOUT, Duration::from_millis(500));
        loop {
            let until = deadline.min(Instant::now() + wait);
            let left = || until.saturating_duration_since(Instant::now());
            let metadata = self.finder.client().fetch_metadata(Some(topic), left());
            if metadata.is_ok() || until == deadline || self.abandoned.is_cancelled() {
                let found = metadata.and_then(|metadata| Ok(has_topic(&metadata)?.then_some(metadata)));
                let found = found.map_err(|error| self.tokens.explain(error));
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
