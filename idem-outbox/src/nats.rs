//! The publisher for NATS JetStream.

mod interest;

use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::context::{self, GetStreamByNameErrorKind as Lookup, PublishErrorKind};
use async_nats::jetstream::{self, Context, ErrorCode};
use async_nats::{ConnectOptions, HeaderMap, HeaderName, HeaderValue};
use idem::outbox::{Outgoing, PublishError, Publisher};

use self::interest::Interest;
use crate::headers;
use crate::reconnecting::{Failure, Reconnecting};

/// How long a request may take. The client does not fail pending requests when it loses its connection, so only this
/// timeout ends them.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The error codes that count as a refusal, because they concern only one event or one stream.
const REFUSALS: [ErrorCode; 3] = [
    ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM,
    ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM,
    ErrorCode::STREAM_SEALED,
];

/// Publishes to NATS JetStream, with the event's topic as the subject and its id as `Nats-Msg-Id`.
///
/// The stream drops an id that it has seen within its duplicate window, even if that event is resent on purpose.
///
/// An event is refused if no stream stores its subject, a stream with `Interest` retention has no consumer for it, the
/// stream is full or sealed, or the event is too large. A failing disk is an outage. So is a forbidden subject, because
/// the server does not answer. Events that are in flight when a connection is lost wait for five seconds.
///
/// By default, the server confirms before it flushes to disk, so use replicas.
///
/// CloudEvents attributes have the prefix `ce-`, including `ce-datacontenttype`. Spaces, `"`, `%` and all that is not
/// ASCII are percent-encoded in their values, and `idem-consume` does not decode them.
///
/// # Examples
///
/// In a service, pass the publisher to `Service::publish_to`. Without one, run the outbox's relay yourself:
///
/// ```no_run
/// # use idem_outbox::Nats;
/// use idem::Outbox;
///
/// async fn relay(
///     pool: &sqlx::PgPool,
///     stop: impl Future<Output = ()> + Send,
/// ) -> Result<(), idem::Error> {
///     let outbox = Outbox::new(pool);
///     outbox.migrate().await?;
///     let publisher = Nats::new("nats://localhost:4222");
///     outbox.relay(publisher).on_error(|error| eprintln!("{error}")).run(stop).await
/// }
/// ```
///
/// # Failures
///
/// A refusal, as listed above, uses up one of the event's attempts. Any other failure, such as a lost connection or
/// wrong credentials, is an outage: it uses up no attempts, and is reported to the relay's `on_error` until it ends.
pub struct Nats {
    url: String,
    options: ConnectOptions,
    connection: Reconnecting<(Context, Interest)>,
}

impl Nats {
    /// A publisher for the server at this URL, such as `nats://localhost:4222`. It connects when it is first used, and
    /// creates no stream.
    ///
    /// Separate the URLs of several servers by commas. A URL may have `user:password@` or `token@`, percent-encoded.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            options: ConnectOptions::new(),
            connection: Reconnecting::new(),
        }
    }

    /// The client's credentials and TLS. TLS needs the feature `tls`.
    ///
    /// Allow the user to publish to `$JS.API.STREAM.NAMES`. Otherwise a subject without a stream looks like an outage.
    /// To refuse what an Interest stream would drop, it also needs `$JS.API.STREAM.INFO.*` and
    /// `$JS.API.CONSUMER.LIST.*`. The publisher connects again by itself, so it overrules `max_reconnects`.
    #[must_use]
    pub fn options(mut self, options: ConnectOptions) -> Self {
        self.options = options;
        self
    }

    async fn connect(&self) -> Result<(Context, Interest), Failure> {
        let mut context = jetstream::new(idem_connect::nats::connect(&self.url, &self.options).await?);
        context.set_timeout(REQUEST_TIMEOUT);
        Ok((context, Interest::default()))
    }
}

impl Publisher for Nats {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let open = self.connection.open(|| self.connect()).await?;
        let (context, interest) = &**open;
        open.watch(async {
            interest.check(context, event.topic()).await?;
            send(context, event).await
        })
        .await
    }

    /// No event is refused because of another one: the server answers each separately, and a lost connection counts as
    /// an outage and not as a refusal.
    fn isolates_refusals(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<(), Failure> {
        idem_connect::nats::check(&self.url)
    }
}

/// Publishes one event, and waits until a stream has stored it. An error is either a refusal of this event, such as for
/// an invalid header, or says that the server is unavailable.
async fn send(context: &Context, event: &Outgoing) -> Result<(), PublishError> {
    let mut all = HeaderMap::new();
    for (name, value) in headers::for_nats(event) {
        let name: HeaderName = name.parse().map_err(PublishError::refused)?;
        all.insert(name, value.parse::<HeaderValue>().map_err(PublishError::refused)?);
    }

    // The stream drops a second message with the same id, so sending an event again is harmless within its duplicate
    // window.
    let id: HeaderValue = event.id().parse().map_err(PublishError::refused)?;
    all.insert(NATS_MESSAGE_ID, id);

    let subject = event.topic().to_owned();
    let payload = event.payload().to_vec();
    // The first `await` sends the message, and the second waits for the stream's confirmation.
    let stored = async { context.publish_with_headers(subject, all, payload.into()).await?.await };
    match stored.await {
        // Treat a confirmation with sequence 0 as a failure, so that the event is sent again. An older NATS cluster
        // answers like this for a duplicate id whose first message it has not stored yet, and may never store.
        Ok(confirm) if confirm.sequence == 0 => Err(PublishError::unavailable("the stream has not stored it yet")),
        Ok(_) => Ok(()),
        Err(error) => Err(Box::pin(classify(context, event.topic(), error)).await),
    }
}

/// Tells a refusal of this event, which counts as an attempt, from an outage, which does not.
async fn classify(context: &Context, subject: &str, error: context::PublishError) -> PublishError {
    let answer = error
        .source()
        .and_then(|source| source.downcast_ref::<jetstream::Error>());
    if answer.is_some_and(is_refusal) || error.kind() == PublishErrorKind::MaxPayloadExceeded {
        return PublishError::refused(error);
    }
    // Ask whether any stream stores the subject, because a timeout is ambiguous. A stream that is electing its leader
    // does not answer, and neither does a subject that has plain subscribers but no stream.
    match context.stream_by_subject(subject).await.map_err(|error| error.kind()) {
        Err(Lookup::NotFound) => PublishError::refused(format!("no stream stores the subject `{subject}`; create one")),
        Err(Lookup::InvalidSubject) => PublishError::refused(format!(
            "`{subject}` is not a subject, since it has a space or an empty token"
        )),
        _ => PublishError::unavailable(error),
    }
}

/// Whether the server's error is about this event or its stream. For `STREAM_STORE_FAILED` the text decides, because a
/// failing disk has the same code as a full stream or an oversized event.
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
