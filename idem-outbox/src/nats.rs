use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::context::{self, GetStreamByNameErrorKind as Lookup, PublishErrorKind};
use async_nats::jetstream::{self, Context, ErrorCode};
use async_nats::{ConnectOptions, HeaderMap, HeaderName, HeaderValue};
use idem::outbox::{Outgoing, PublishError, Publisher};

use crate::headers;
use crate::link::{Failure, Link};

/// The client does not fail the requests of a lost connection, so they end after this time.
const PATIENCE: Duration = Duration::from_secs(5);

/// The answers that concern one event or one stream.
const REFUSALS: [ErrorCode; 3] = [
    ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM,
    ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM,
    ErrorCode::STREAM_SEALED,
];

/// Publishes to NATS JetStream, with the event's topic as the subject and its id as `Nats-Msg-Id`.
///
/// The stream drops an id that it has seen within its duplicate window, even if that event is resent on purpose.
pub struct Nats {
    url: String,
    options: ConnectOptions,
    link: Link<Context>,
}

impl Nats {
    /// A publisher for the server at this URL, such as `nats://localhost:4222`. It connects when it is first used, and
    /// creates no stream.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            options: ConnectOptions::new(),
            link: Link::new(),
        }
    }

    /// The client's credentials and TLS. For TLS, also enable `ring` or `aws-lc-rs` of async-nats.
    ///
    /// Allow the user to publish to `$JS.API.STREAM.NAMES`. Otherwise a subject without a stream looks like an outage.
    #[must_use]
    pub fn options(mut self, options: ConnectOptions) -> Self {
        self.options = options;
        self
    }

    async fn connect(&self) -> Result<Context, Failure> {
        let mut context = jetstream::new(self.options.clone().connect(&self.url).await?);
        context.set_timeout(PATIENCE);
        Ok(context)
    }
}

impl Publisher for Nats {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let open = self.link.open(|| self.connect()).await?;
        open.watch(send(&open, event)).await
    }

    /// Each event has its own answer, and a lost connection is an outage.
    fn isolates_refusals(&self) -> bool {
        true
    }
}

async fn send(context: &Context, event: &Outgoing) -> Result<(), PublishError> {
    let mut all = HeaderMap::new();
    for (name, value) in headers::all(event, "ce-") {
        let name: HeaderName = name.parse().map_err(PublishError::refused)?;
        all.insert(name, value.parse::<HeaderValue>().map_err(PublishError::refused)?);
    }
    let id: HeaderValue = event.id().parse().map_err(PublishError::refused)?;
    all.insert(NATS_MESSAGE_ID, id);
    let (subject, payload) = (event.topic().to_owned(), event.payload().to_vec());
    let stored = async { context.publish_with_headers(subject, all, payload.into()).await?.await };
    match stored.await {
        // An older cluster says this of an id whose first copy it has not stored yet, and may never store.
        Ok(confirm) if confirm.sequence == 0 => Err(PublishError::unavailable("the stream has not stored it yet")),
        Ok(_) => Ok(()),
        Err(error) => Err(Box::pin(sort(context, event.topic(), error)).await),
    }
}

async fn sort(context: &Context, subject: &str, error: context::PublishError) -> PublishError {
    let answer = error
        .source()
        .and_then(|source| source.downcast_ref::<jetstream::Error>());
    if answer.is_some_and(is_refusal) || error.kind() == PublishErrorKind::MaxPayloadExceeded {
        return PublishError::refused(error);
    }
    // Nobody answers for a stream that is electing its leader either. And if a subject has plain subscribers but no
    // stream, there is only silence.
    match context.stream_by_subject(subject).await.map_err(|error| error.kind()) {
        Err(Lookup::NotFound) => PublishError::refused(format!("no stream stores the subject `{subject}`; create one")),
        Err(Lookup::InvalidSubject) => PublishError::refused(format!(
            "`{subject}` is not a subject, since it has a space or an empty token"
        )),
        _ => PublishError::unavailable(error),
    }
}

/// A failing disk has the same code as a stream that is full, or an event that its store cannot hold.
fn is_refusal(answer: &jetstream::Error) -> bool {
    let is_limit = || {
        ["maximum", "large"]
            .iter()
            .any(|word| answer.to_string().contains(word))
    };
    REFUSALS.contains(&answer.error_code()) || answer.error_code() == ErrorCode::STREAM_STORE_FAILED && is_limit()
}

/// Leaves out the URL and the options, which have credentials.
impl fmt::Debug for Nats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nats").finish_non_exhaustive()
    }
}
