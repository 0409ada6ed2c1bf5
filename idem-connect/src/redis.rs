//! Connects to the primary of a Redis deployment, directly or through its Sentinels.

use std::collections::HashMap;
use std::error::Error;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::sentinel::{SentinelClient, SentinelNodeConnectionInfo, SentinelServerType};
use redis::{
    AsyncConnectionConfig, Client, FromRedisValue as _, IntoConnectionInfo as _, RedisError, TlsMode, Value, cmd,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

type BoxError = Box<dyn Error + Send + Sync>;

/// After this time without a request, the server may have closed the connection. Its `timeout` is at least a second.
const QUIET: Duration = Duration::from_millis(800);

const SENTINEL_URL: &str = "redis+sentinel://HOST:PORT,HOST:PORT/NAME";

/// Where the primary is found.
#[derive(Clone)]
pub enum Server {
    /// The URL of the primary, or of its Sentinels.
    Url(String),
    /// A client of the primary.
    Client(Box<Client>),
    /// A client of the Sentinels.
    Sentinels(Arc<Mutex<SentinelClient>>),
}

// The client of the Sentinels only caches connections, and replaces one that is broken.
impl UnwindSafe for Server {}
impl RefUnwindSafe for Server {}

impl From<SentinelClient> for Server {
    fn from(client: SentinelClient) -> Self {
        Self::Sentinels(Arc::new(Mutex::new(client)))
    }
}

/// A connection to the primary, which is replaced if the server closes it while it is idle.
pub struct Link {
    server: Server,
    config: AsyncConnectionConfig,
    /// The connection, and when it was last handed out.
    current: Mutex<(MultiplexedConnection, Instant)>,
}

impl Link {
    /// Connects with this timeout for connecting and for each answer. The client's own are a second or less.
    pub async fn open(server: &Server, timeout: Option<Duration>) -> Result<Self, BoxError> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(timeout)
            .set_response_timeout(timeout);
        Ok(Self {
            current: Mutex::new((Box::pin(connect(server, &config)).await?, Instant::now())),
            server: server.clone(),
            config,
        })
    }

    /// The connection for the next request. An idle one is tested first, because a request that fails cannot be
    /// repeated: it may have taken effect.
    pub async fn get(&self) -> Result<MultiplexedConnection, BoxError> {
        let (connection, used) = &mut *self.current.lock().await;
        if used.elapsed() >= QUIET
            && let Err(error) = cmd("PING").exec_async(connection).await
            && error.code().is_none()
        {
            *connection = Box::pin(connect(&self.server, &self.config)).await?;
        }
        *used = Instant::now();
        Ok(connection.clone())
    }
}

/// Names Redis Cluster where the client would only give the number of a slot.
#[must_use]
pub fn explain(error: RedisError) -> BoxError {
    match error.code() {
        Some("MOVED" | "ASK") => {
            "the server is a node of a Redis Cluster, which is not supported; use one primary, with or without Sentinel"
                .into()
        }
        _ => error.into(),
    }
}

/// Refuses a replica, which is what a failover leaves at the old address. It would answer reads, and deliver nothing.
async fn connect(server: &Server, config: &AsyncConnectionConfig) -> Result<MultiplexedConnection, BoxError> {
    let client = match server {
        Server::Url(url) => match url.split_once("+sentinel://") {
            Some((scheme @ ("redis" | "rediss"), rest)) => sentinels(scheme, rest)?.async_get_client().await?,
            _ => Client::open(url.as_str())?,
        },
        Server::Client(client) => Client::clone(client),
        Server::Sentinels(sentinels) => sentinels.lock().await.async_get_client().await?,
    };
    let mut connection = client.get_multiplexed_async_connection_with_config(config).await?;
    // Every user may send `HELLO`, unlike `ROLE` and `INFO`, but a proxy may not know it.
    let hello: HashMap<String, Value> = match cmd("HELLO").query_async(&mut connection).await {
        Err(error) if error.code().is_none() => return Err(error.into()),
        answer => answer.unwrap_or_default(),
    };
    let field = |name| String::from_redis_value_ref(hello.get(name)?).ok();
    match (field("mode").as_deref(), field("role").as_deref()) {
        (Some("sentinel"), _) => Err(format!("the server is a Sentinel; write its URL as `{SENTINEL_URL}`").into()),
        (Some("standalone"), Some("replica")) => Err(format!(
            "the server is a replica; use an address that follows the primary, or Sentinels: `{SENTINEL_URL}`"
        )
        .into()),
        _ => Ok(connection),
    }
}

/// Reads what follows the scheme in a URL of Sentinels. No error repeats the URL, since it may have a password.
fn sentinels(scheme: &str, url: &str) -> Result<SentinelClient, BoxError> {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (credentials, url) = url.rsplit_once('@').unwrap_or(("", url));
    let (hosts, path) = url.split_once('/').unwrap_or((url, ""));
    let (name, database) = path.split_once('/').unwrap_or((path, ""));
    if name.is_empty() {
        return Err(format!("the URL lacks the name that the Sentinels monitor; write `{SENTINEL_URL}`").into());
    }
    let (mut user, mut password) = ("", "");
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=') {
            Some(("sentinel_username", value)) => user = value,
            Some(("sentinel_password", value)) => password = value,
            _ => return Err("a URL of Sentinels only takes `sentinel_username` and `sentinel_password`".into()),
        }
    }
    let urls = hosts.split(',').map(str::trim).map(|host| {
        let has_port = host.contains(':') && !host.ends_with(']');
        format!(
            "{scheme}://{user}:{password}@{host}{}",
            if has_port { "" } else { ":26379" }
        )
    });
    // The client decodes the credentials and the database. The Sentinels will name the host.
    let primary = format!("redis://{credentials}@primary/{database}").into_connection_info()?;
    let mut node = SentinelNodeConnectionInfo::default().set_redis_connection_info(primary.redis_settings().clone());
    if scheme == "rediss" {
        node = node.set_tls_mode(TlsMode::Secure);
    }
    // Without the client's feature for rustls, the name has to be a `String`.
    let name = name.to_owned();
    let client = SentinelClient::build(urls.collect(), name, Some(node), SentinelServerType::Master);
    Ok(client?)
}
