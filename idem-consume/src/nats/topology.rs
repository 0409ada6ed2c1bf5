//! A stream, its durable consumer, and what their settings mean.

use std::time::Duration;

use async_nats::jetstream::consumer::{self, AckPolicy, Info};
use async_nats::jetstream::stream::{self, DiscardPolicy, StorageType};
use async_nats::jetstream::{self, Context};
use async_nats::{Client, ConnectOptions};
use idem::doctor::Severity;
use idem::duration::write;

use crate::broker::Facts;
use crate::error::Error;
use crate::finding::Finding;

/// Postponed messages count as pending, so the server's default of 1,000 would let that many stop all others.
const MAX_ACK_PENDING: i64 = 10_000;

#[derive(Clone)]
pub(super) struct Topology {
    pub(super) url: String,
    pub(super) options: ConnectOptions,
    pub(super) stream: String,
    pub(super) durable: String,
    /// Set if it is declared.
    pub(super) subjects: Option<Vec<String>>,
    pub(super) dead_letters: Option<String>,
    pub(super) ack_wait: Duration,
    pub(super) max_deliver: Option<u32>,
}

impl Topology {
    pub(super) async fn connect(&self) -> Result<(Client, Context), Error> {
        let client = Box::pin(self.options.clone().connect(&self.url)).await;
        let client = client.map_err(Error::cannot("connect to NATS"))?;
        Ok((client.clone(), jetstream::new(client)))
    }

    pub(super) async fn declare(&self, context: &Context) -> Result<(), Error> {
        let Some(subjects) = &self.subjects else {
            return Ok(());
        };
        if let Some(subject) = &self.dead_letters
            && context.stream_by_subject(subject).await.is_err()
        {
            declare(context, format!("{}-dead", self.stream), vec![subject.clone()]).await?;
        }
        let stream = declare(context, self.stream.clone(), subjects.clone()).await?;
        let config = consumer::Config {
            durable_name: Some(self.durable.clone()),
            ack_policy: AckPolicy::Explicit,
            ack_wait: self.ack_wait,
            max_deliver: self.max_deliver.map_or(-1, i64::from),
            max_ack_pending: MAX_ACK_PENDING,
            ..consumer::Config::default()
        };
        let created = stream.get_or_create_consumer(&self.durable, config).await;
        let action = format!("declare the consumer `{}`", self.durable);
        created.map(drop).map_err(Error::cannot(action))
    }

    /// A letter that the consumer receives again would be copied without end.
    pub(super) async fn check_dead_letters(&self, context: &Context) -> Result<(), Error> {
        match &self.dead_letters {
            Some(subject)
                if context
                    .stream_by_subject(subject)
                    .await
                    .is_ok_and(|found| found == self.stream) =>
            {
                Err(Error::Settings(format!(
                    "the dead letters' subject `{subject}` belongs to the stream `{}`, so they could be consumed again; choose a subject outside it",
                    self.stream
                )))
            }
            _ => Ok(()),
        }
    }

    /// The consumer's state. Fails unless the consumer can serve the loop.
    pub(super) async fn info(&self, context: &Context) -> Result<Info, Error> {
        let (stream, durable) = (&self.stream, &self.durable);
        let action = format!("find the consumer `{durable}` of the stream `{stream}`; create it, or call `declare(…)`");
        let found = context.get_stream_no_info(stream).await;
        let info = found.map_err(Error::cannot(&action))?.consumer_info(durable).await;
        let info = info.map_err(Error::cannot(&action))?;
        let fault = match &info.config {
            config if config.ack_policy != AckPolicy::Explicit => "would forget messages that have not been handled",
            config if config.deliver_subject.is_some() => "pushes its messages",
            config if config.headers_only => "delivers no payloads",
            _ => return Ok(info),
        };
        Err(Error::Settings(format!(
            "the consumer `{durable}` {fault}; create a pull consumer for whole messages, with `AckPolicy` explicit"
        )))
    }

    pub(super) async fn facts(&self) -> Result<Facts, Error> {
        let (_, context) = self.connect().await?;
        let consumer = self.info(&context).await?.config;
        let stream = context.get_stream(&self.stream).await;
        let stream = stream.map_err(Error::cannot("ask NATS about the stream"))?;
        let config = &stream.cached_info().config;
        let max_age = Some(config.max_age).filter(|age| !age.is_zero());
        Ok(Facts {
            redelivery: max_age,
            expiry: max_age,
            because: max_age.map_or_else(
                || "the stream has no `MaxAge`".to_owned(),
                |age| format!("a `MaxAge` of {}", write(age)),
            ),
            delivery_limit: max_deliver(&consumer).map(|deliveries| deliveries - 1),
            losses: losses(config, &consumer),
            ..Facts::default()
        })
    }
}

pub(super) fn max_deliver(consumer: &consumer::Config) -> Option<u32> {
    u32::try_from(consumer.max_deliver).ok().filter(|limit| *limit > 0)
}

fn losses(stream: &stream::Config, consumer: &consumer::Config) -> Vec<Finding> {
    let is_limited = stream.max_messages > 0 || stream.max_bytes > 0;
    let discards = (is_limited && stream.discard == DiscardPolicy::Old)
        || (stream.max_messages_per_subject > 0 && !stream.discard_new_per_subject);
    let checks = [
        (
            discards,
            "at its limit of messages or bytes, the stream drops the oldest ones, even if they are unacknowledged",
            "set `Discard` to new, and `DiscardNewPerSubject` for a limit per subject; or limit only `MaxAge`",
        ),
        (
            stream.storage == StorageType::Memory,
            "the stream is in memory, so its messages are lost when its servers stop",
            "create it with file storage",
        ),
        (
            max_deliver(consumer).is_some(),
            "crashes and restarts count towards `MaxDeliver`, and a message that exceeds it gets no dead letter",
            "set `MaxDeliver` to -1, and give the handler `attempts`",
        ),
    ];
    let found = checks.into_iter().filter(|(is_found, ..)| *is_found);
    found
        .map(|(_, what, remedy)| Finding::loss(Severity::Warning, what.to_owned(), remedy))
        .collect()
}

async fn declare(context: &Context, name: String, subjects: Vec<String>) -> Result<stream::Stream, Error> {
    let action = format!("declare the stream `{name}`");
    let config = stream::Config {
        name,
        subjects,
        ..stream::Config::default()
    };
    let created = context.get_or_create_stream(config).await;
    created.map_err(Error::cannot(action))
}
