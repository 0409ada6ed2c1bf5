//! Creates a stream and its durable consumer, and compares those that exist with what is declared.
//!
//! The only change to what exists is a subject that the stream lacks. Any other change could drop messages or undo an
//! operator's choice, so the difference is reported.

use std::error::Error as StdError;
use std::time::Duration;

use async_nats::Client;
use async_nats::jetstream::consumer::{self, AckPolicy};
use async_nats::jetstream::context::CreateStreamErrorKind;
use async_nats::jetstream::{Context, ErrorCode, stream};
use idem::internal::duration::write;
use serde_json::{Value, json};

use super::topology::{Topology, ask, max_deliver};
use crate::error::Error;
use crate::health::finding::Finding;
use crate::health::status::Status;

/// The declared `MaxAckPending`. Postponed messages count as pending, so with the server's default, 1,000 of them would
/// block all others.
const MAX_ACK_PENDING: i64 = 10_000;
const ACK_WAIT: Duration = Duration::from_secs(30);
/// The fewest replicas that outlast the loss of a server.
const REPLICAS: usize = 3;

/// The error codes with which a deployment says that it cannot place the requested replicas.
const TOO_SMALL: [ErrorCode; 4] = [
    ErrorCode::CLUSTER_NO_PEERS,
    ErrorCode::INSUFFICIENT_RESOURCES,
    ErrorCode::STREAM_REPLICAS_NOT_SUPPORTED,
    ErrorCode::NO_LIMITS,
];

impl Topology {
    /// Creates the stream, the stream for dead letters and the durable consumer if they are missing, and warns about
    /// settings that differ. Does nothing unless the user called `declare`.
    pub(super) async fn declare(&self, client: &Client, context: &Context, status: &Status) -> Result<(), Error> {
        let Some(wanted) = self.declared_stream(client) else {
            return Ok(());
        };
        if let Some(subject) = &self.dead_letters
            && context.stream_by_subject(subject).await.is_err()
        {
            let dead = stream::Config {
                name: format!("{}-dead", self.stream),
                subjects: vec![subject.clone()],
                num_replicas: wanted.num_replicas,
                ..stream::Config::default()
            };
            self.declare_stream(context, dead, status).await?;
        }

        let stream = self.declare_stream(context, wanted, status).await?;
        let consumer = stream.get_or_create_consumer(&self.durable, self.declared_consumer());
        let action = format!("declare the NATS consumer `{}`", self.durable);
        let consumer = consumer.await.map_err(Error::cannot(action))?;

        // An existing stream or consumer keeps its settings. Each of the three values below is `Some` only if it was
        // declared and differs from the server's.
        let stream = &stream.cached_info().config;
        let consumer = &consumer.cached_info().config;
        status.warn(self.too_few_replicas(client, stream));
        let ack_wait = self.ack_wait.filter(|wait| *wait != consumer.ack_wait);
        let max_age = self.max_age.filter(|age| *age != stream.max_age);
        let deliveries = self
            .max_deliver
            .filter(|limit| *limit > 0 && Some(*limit) != max_deliver(consumer));
        let differences = [
            ("stream", "MaxAge", max_age.map(write)),
            ("consumer", "AckWait", ack_wait.map(write)),
            ("consumer", "MaxDeliver", deliveries.map(|limit| limit.to_string())),
        ];
        for (kind, setting, declared) in differences {
            status.warn(declared.map(|declared| {
                let what = format!(
                    "a `{setting}` of {declared} is declared, but the existing {kind} has a different value, and keeps \
                     it"
                );
                let remedy = format!("change the setting with `nats {kind} edit`, or declare the existing value");
                Finding::warning("broker", what, &remedy)
            }));
        }
        Ok(())
    }

    /// Returns the settings with which the stream would be created, or `None` if the user did not call `declare`.
    pub(super) fn declared_stream(&self, client: &Client) -> Option<stream::Config> {
        Some(stream::Config {
            name: self.stream.clone(),
            subjects: self.subjects.clone()?,
            num_replicas: self.wanted_replicas(client),
            max_age: self.max_age.unwrap_or_default(),
            ..stream::Config::default()
        })
    }

    pub(super) fn declared_consumer(&self) -> consumer::Config {
        consumer::Config {
            durable_name: Some(self.durable.clone()),
            ack_policy: AckPolicy::Explicit,
            ack_wait: self.ack_wait.unwrap_or(ACK_WAIT),
            max_deliver: self.max_deliver.map_or(-1, i64::from),
            max_ack_pending: MAX_ACK_PENDING,
            ..consumer::Config::default()
        }
    }

    pub(super) fn too_few_replicas(&self, client: &Client, stream: &stream::Config) -> Option<Finding> {
        let name = &self.stream;
        let has = stream.num_replicas;
        let wanted = self.wanted_replicas(client);
        if has >= wanted {
            return None;
        }

        let what = format!(
            "the stream `{name}` has {has} of {wanted} replicas, so losing a server can stop the stream or lose \
             messages"
        );
        let remedy = format!(
            "once you have {wanted} servers, run `nats stream edit {name} --replicas {wanted}`; or call \
             `replicas({has})` to accept the risk"
        );
        Some(Finding::warning("loss", what, &remedy))
    }

    fn wanted_replicas(&self, client: &Client) -> usize {
        let is_cluster = client.server_info().cluster.is_some();
        let by_size = if is_cluster { REPLICAS } else { 1 };
        self.replicas.map_or(by_size, usize::from)
    }

    /// Gets or creates a stream, and adds the subjects that it lacks. If the server refuses the default number of
    /// replicas, this retries with one, because a client is not always told how large its cluster is.
    async fn declare_stream(
        &self,
        context: &Context,
        mut wanted: stream::Config,
        status: &Status,
    ) -> Result<stream::Stream, Error> {
        let mut found = context.get_or_create_stream(wanted.clone()).await;
        if let Err(error) = &found
            && matches!(error.kind(), CreateStreamErrorKind::JetStream(cause) if TOO_SMALL.contains(&cause.error_code()))
            && self.replicas.is_none()
            && context.client().server_info().connect_urls.len() < REPLICAS
        {
            wanted.num_replicas = 1;
            found = context.get_or_create_stream(wanted.clone()).await;
        }
        let stream::Config { name, subjects, .. } = wanted;
        let found = found.map_err(Error::cannot(format!("declare the stream `{name}`")))?;

        let stored = &found.cached_info().config.subjects;
        for subject in subjects {
            // Only warn if the subject cannot be added, since the stream's other subjects can still be consumed.
            if !stored.iter().any(|existing| covers(existing, &subject))
                && let Err(error) = add_subject(context, &name, &subject).await
            {
                let what = format!("`{subject}` is declared, but cannot be added to the stream `{name}`: {error}");
                let remedy = "add the subject with `nats stream edit`, and make sure that no other stream has it";
                status.warn(Some(Finding::warning("broker", what, remedy)));
            }
        }
        Ok(found)
    }
}

/// Adds a subject to an existing stream. This edits the server's JSON directly, because the client's `Config` would
/// drop the settings that it does not know.
async fn add_subject(context: &Context, stream: &str, subject: &str) -> Result<(), Box<dyn StdError + Send + Sync>> {
    let info = ask(context, format!("STREAM.INFO.{stream}"), &json!({})).await?;
    let config = info.as_ref().and_then(|info| info["config"].as_object());
    let mut config = config.ok_or("it has been deleted")?.clone();
    let stored = config.get("subjects").and_then(Value::as_array).into_iter().flatten();
    // A stream's subjects may not overlap, so a wider one replaces those that it covers.
    let kept = stored
        .filter_map(Value::as_str)
        .filter(|existing| !covers(subject, existing));
    let subjects = kept.chain([subject]).collect();
    config.insert("subjects".to_owned(), subjects);
    let updated = ask(context, format!("STREAM.UPDATE.{stream}"), &config.into()).await;
    updated.map(drop)
}

/// Whether `wide` matches every subject that `narrow` does.
fn covers(wide: &str, narrow: &str) -> bool {
    let mut narrow = narrow.split('.');
    for token in wide.split('.') {
        match (token, narrow.next()) {
            (">", Some(_)) => return true,
            (_, Some(other)) if token == other || (token == "*" && other != ">") => {}
            _ => return false,
        }
    }
    narrow.next().is_none()
}
