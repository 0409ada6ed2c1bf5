//! Finds and checks a stream and its durable consumer.

use std::error::Error as StdError;
use std::time::Duration;

use async_nats::jetstream::consumer::{self, AckPolicy, Info};
use async_nats::jetstream::response::Response;
use async_nats::jetstream::{self, Context, ErrorCode, stream};
use async_nats::{Client, ConnectOptions};
use serde_json::{Value, json};

use crate::error::Error;

const NOT_FOUND: [ErrorCode; 3] = [
    ErrorCode::STREAM_NOT_FOUND,
    ErrorCode::CONSUMER_NOT_FOUND,
    ErrorCode::NO_MESSAGE_FOUND,
];

#[derive(Clone)]
pub(super) struct Topology {
    pub(super) url: String,
    pub(super) options: ConnectOptions,
    pub(super) stream: String,
    pub(super) durable: String,
    /// The stream's subjects, if it is to be declared.
    pub(super) subjects: Option<Vec<String>>,
    pub(super) dead_letters: Option<String>,
    pub(super) replicas: Option<u8>,
    pub(super) max_age: Option<Duration>,
    pub(super) ack_wait: Option<Duration>,
    pub(super) max_deliver: Option<u32>,
}

/// A consumer's settings and state.
pub(super) struct Durable {
    pub(super) info: Info,
    /// The consumer's subject filters, or none if it takes all subjects. They are parsed here because the client's
    /// `Config` has this list only behind a feature.
    pub(super) filters: Vec<String>,
}

impl Topology {
    pub(super) async fn connect(&self) -> Result<(Client, Context), Error> {
        let client = idem_connect::nats::connect(&self.url, &self.options).await;
        let client = client.map_err(|error| {
            if error.is::<idem_connect::tls::NoTls>() {
                Error::impossible("NATS")(error)
            } else {
                Error::cannot("connect to NATS")(error)
            }
        })?;
        Ok((client.clone(), jetstream::new(client)))
    }

    /// Fails if the subject for dead letters belongs to the consumer's own stream. The consumer could then receive a
    /// dead letter that it has published, and publish it again without end.
    pub(super) async fn check_dead_letters(&self, context: &Context) -> Result<(), Error> {
        if let Some(subject) = &self.dead_letters
            && context.stream_by_subject(subject).await.ok().as_ref() == Some(&self.stream)
        {
            return Err(Error::Settings(format!(
                "the dead letters' subject `{subject}` belongs to the stream `{}`, so they could be consumed again; \
                 choose a subject outside it",
                self.stream
            )));
        }
        Ok(())
    }

    /// Like `find_durable`, but a missing consumer is an error.
    pub(super) async fn durable(&self, context: &Context) -> Result<Durable, Error> {
        let stream = &self.stream;
        let durable = &self.durable;
        self.find_durable(context).await?.ok_or_else(|| {
            let action =
                format!("find the NATS consumer `{durable}` of the stream `{stream}`; create it, or call `declare(…)`");
            Error::cannot(action)("the server has no such consumer")
        })
    }

    /// Fetches the durable consumer, or returns `None` if it does not exist. Fails unless it is a pull consumer that
    /// delivers payloads and takes explicit acknowledgements.
    pub(super) async fn find_durable(&self, context: &Context) -> Result<Option<Durable>, Error> {
        let stream = &self.stream;
        let durable = &self.durable;
        let action = format!("ask NATS about the consumer `{durable}` of the stream `{stream}`");
        let answer = ask(context, format!("CONSUMER.INFO.{stream}.{durable}"), &json!({})).await;
        let Some(answer) = answer.map_err(Error::cannot(&action))? else {
            return Ok(None);
        };

        let filters = answer["config"]["filter_subjects"].as_array().into_iter().flatten();
        let filters = filters.chain([&answer["config"]["filter_subject"]]);
        let filters = filters.filter_map(Value::as_str).map(str::to_owned).collect();

        let info: Info = serde_json::from_value(answer).map_err(Error::cannot(action))?;
        let fault = match &info.config {
            config if config.ack_policy != AckPolicy::Explicit => "would forget messages that have not been handled",
            config if config.deliver_subject.is_some() => "pushes its messages",
            config if config.headers_only => "delivers no payloads",
            _ => return Ok(Some(Durable { info, filters })),
        };
        Err(Error::Settings(format!(
            "the NATS consumer `{durable}` {fault}. Create a pull consumer that delivers whole messages, with \
             `AckPolicy` explicit"
        )))
    }

    pub(super) async fn stream(&self, context: &Context) -> Result<Option<stream::Info>, Error> {
        const ACTION: &str = "ask NATS about the stream";
        let answer = ask(context, format!("STREAM.INFO.{}", self.stream), &json!({})).await;
        let info = answer.map_err(Error::cannot(ACTION))?.map(serde_json::from_value);
        info.transpose().map_err(Error::cannot(ACTION))
    }
}

/// Sends a request to JetStream's API. Returns `None` if the stream, consumer or message does not exist.
pub(super) async fn ask(
    context: &Context,
    api: String,
    request: &Value,
) -> Result<Option<Value>, Box<dyn StdError + Send + Sync>> {
    match context.request::<_, _, Response<Value>>(api, request).await? {
        Response::Ok(answer) => Ok(Some(answer)),
        Response::Err { error } if NOT_FOUND.contains(&error.error_code()) => Ok(None),
        Response::Err { error } => Err(error.into()),
    }
}

/// Returns the consumer's `MaxDeliver`, or `None` if it has no limit.
pub(super) fn max_deliver(consumer: &consumer::Config) -> Option<u32> {
    u32::try_from(consumer.max_deliver).ok().filter(|limit| *limit > 0)
}
