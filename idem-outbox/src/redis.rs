//! The publisher for Redis Streams.

use std::fmt;

use idem::outbox::{Outgoing, PublishError, Publisher};
use idem_connect::redis::{Link, Server, explain};
use redis::sentinel::SentinelClient;
use redis::{Client, RedisError, cmd};

use crate::headers;
use crate::reconnecting::{Failure, Reconnecting};

/// Adds an entry to the Redis stream whose key is the event's topic. Its fields are the headers, and last `payload`.
///
/// Redis answers before an entry is on disk or on a replica. Unless it runs with `appendfsync always`, a crash can lose
/// events that it has confirmed, and so can any failover. Nothing trims the stream.
///
/// An event is refused if its stream does not exist, the key has another type, or the user may not write to it. A user
/// who may not run `XADD` at all meets an outage. Redis never drops a repetition.
///
/// CloudEvents attributes have the prefix `ce-`, and `datacontenttype` is the field `content-type`.
///
/// # Examples
///
/// In a service, pass the publisher to `Service::publish_to`. Without one, run the outbox's relay yourself:
///
/// ```no_run
/// # use idem_outbox::Redis;
/// use idem::Outbox;
///
/// async fn relay(
///     pool: &sqlx::PgPool,
///     stop: impl Future<Output = ()> + Send,
/// ) -> Result<(), idem::Error> {
///     let outbox = Outbox::new(pool);
///     outbox.migrate().await?;
///     let publisher = Redis::new("redis://localhost:6379");
///     outbox.relay(publisher).on_error(|error| eprintln!("{error}")).run(stop).await
/// }
/// ```
///
/// # Failures
///
/// A refusal, as listed above, uses up one of the event's attempts. Any other failure, such as a lost connection or
/// wrong credentials, is an outage: it uses up no attempts, and is reported to the relay's `on_error` until it ends.
pub struct Redis {
    server: Server,
    connection: Reconnecting<Link>,
}

impl Redis {
    /// A publisher for the server at this URL, such as `redis://localhost:6379`: Redis 6.2 or later, and not a cluster.
    /// It connects when it is first used, and creates no stream. `rediss` needs the feature `tls`.
    ///
    /// With `redis+sentinel://HOST:PORT,HOST:PORT/NAME`, each connection goes to the primary that these Sentinels name.
    /// `USER:PASSWORD@` and a final `/DATABASE` apply to the primary. The parameters `sentinel_username` and
    /// `sentinel_password` apply to the Sentinels, and `rediss+sentinel` to both.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            server: Server::Url(url.into()),
            connection: Reconnecting::new(),
        }
    }

    /// Like [`new`](Self::new), for this client's server. For a private CA or a client certificate, make the client
    /// with `Client::build_with_tls`, which the feature `tls` adds.
    #[must_use]
    pub fn from_client(client: Client) -> Self {
        Self {
            server: Server::Client(Box::new(client)),
            connection: Reconnecting::new(),
        }
    }

    /// Like [`new`](Self::new), for the primary that this client's Sentinels name. `SentinelClientBuilder` takes a
    /// private CA or a client certificate. Unlike with a URL, the user needs the right to `ROLE`.
    #[must_use]
    pub fn from_sentinel(client: SentinelClient) -> Self {
        Self {
            server: client.into(),
            connection: Reconnecting::new(),
        }
    }
}

impl Publisher for Redis {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        // Open the connection without a timeout of its own: `Reconnecting` limits the time to connect, and the outbox
        // relay limits each publish.
        let open = self.connection.open(|| Link::open(&self.server, None)).await?;
        open.watch(send(&open, event)).await
    }

    /// No event is refused because of another one: Redis answers each command separately, and a lost connection counts
    /// as an outage and not as a refusal.
    fn isolates_refusals(&self) -> bool {
        true
    }

    fn check_settings(&self) -> Result<(), Failure> {
        self.server.check()
    }
}

async fn send(link: &Link, event: &Outgoing) -> Result<(), PublishError> {
    let mut connection = link.get().await.map_err(PublishError::unavailable)?;
    let mut add = cmd("XADD");
    add.arg((event.topic(), "NOMKSTREAM", "*"));
    for (name, value) in headers::all(event, "ce-") {
        add.arg((&*name, value));
    }
    add.arg(("payload", event.payload()));

    match add.query_async::<Option<String>>(&mut connection).await {
        Ok(Some(_entry)) => Ok(()),
        Ok(None) => Err(PublishError::refused(format!(
            "there is no stream `{}`; create it with its first group",
            event.topic()
        ))),
        Err(error) if is_refusal(&error) => Err(PublishError::refused(error)),
        Err(error) => Err(PublishError::unavailable(explain(error))),
    }
}

/// Whether the error concerns only this stream. For `NOPERM` the text decides, because a user who may not run `XADD` at
/// all gets the same code as one who may not write to this stream.
fn is_refusal(error: &RedisError) -> bool {
    match error.code() {
        Some("WRONGTYPE") => true,
        Some("NOPERM") => !error.detail().is_some_and(|text| text.contains("permissions to run")),
        _ => false,
    }
}

/// Leaves out the URL, which has the password.
impl fmt::Debug for Redis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redis").finish_non_exhaustive()
    }
}
