use std::fmt;

use idem::outbox::{Outgoing, PublishError, Publisher};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisError, cmd};

use crate::headers;
use crate::link::{Failure, Link};

/// Adds an entry to the Redis stream whose key is the event's topic. Its fields are the headers, and last `payload`.
///
/// Redis answers before an entry is on disk or on a replica. Unless it runs with `appendfsync always`, a crash can lose
/// events that it has confirmed, and so can any failover. Nothing trims the stream.
pub struct Redis {
    url: String,
    link: Link<MultiplexedConnection>,
}

impl Redis {
    /// A publisher for the server at this URL, such as `redis://localhost:6379`: Redis 6.2 or later, and not a cluster.
    /// It connects when it is first used, and creates no stream. For `rediss`, enable one of redis's TLS features.
    #[must_use]
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            link: Link::new(),
        }
    }

    /// The link and the relay have timeouts of their own. The client's are a second or less.
    async fn connect(&self) -> Result<MultiplexedConnection, Failure> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(None)
            .set_response_timeout(None);
        let client = Client::open(self.url.as_str())?;
        Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
    }
}

impl Publisher for Redis {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let open = self.link.open(|| self.connect()).await?;
        open.watch(send(MultiplexedConnection::clone(&open), event)).await
    }

    /// Each command has its own answer, and a lost connection is an outage.
    fn isolates_refusals(&self) -> bool {
        true
    }
}

async fn send(mut connection: MultiplexedConnection, event: &Outgoing) -> Result<(), PublishError> {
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
        Err(error) => Err(PublishError::unavailable(error)),
    }
}

/// A user who may not run XADD at all gets the same code as one who may not write to this stream.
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
