//! Connects to the primary of a Redis deployment, directly or through its Sentinels.

use std::collections::HashMap;
use std::error::Error;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use redis::aio::MultiplexedConnection;
use redis::sentinel::SentinelClient;
use redis::{AsyncConnectionConfig, Client, FromRedisValue as _, RedisError, Value, cmd};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::tls::{NoTls, catching};

type BoxError = Box<dyn Error + Send + Sync>;

/// A connection that was idle for this long is pinged before use, because the server may have closed it. The server's
/// `timeout` setting is at least a second.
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

// A `Server` is unwind-safe: the `SentinelClient` in it only caches connections, and replaces one that is broken.
impl UnwindSafe for Server {}
impl RefUnwindSafe for Server {}

impl Server {
    /// Fails if no connection to this server can succeed. It contacts no server.
    pub fn check(&self) -> Result<(), BoxError> {
        let Self::Url(url) = self else { return Ok(()) };
        // The client only parses this scheme if it has TLS.
        if url.starts_with("rediss") && Client::open("rediss://localhost").is_err() {
            return Err(NoTls("the URL starts with `rediss`").into());
        }
        if let Some(sentinels) = Sentinels::in_url(url) {
            return sentinels.map(drop);
        }
        match Client::open(url.as_str()) {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("{error}; write the URL as `redis://USER:PASSWORD@HOST:6379`").into()),
        }
    }

    #[cfg(feature = "tls")]
    fn may_use_tls(&self) -> bool {
        match self {
            Self::Url(url) => url.starts_with("rediss") || url.starts_with("valkeys"),
            Self::Client(client) => matches!(
                client.get_connection_info().addr(),
                redis::ConnectionAddr::TcpTls { .. }
            ),
            Self::Sentinels(_) => true,
        }
    }
}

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
    /// Connects to the primary. `timeout` applies to connecting and to each response, and replaces the client's
    /// defaults of a second or less.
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

    /// Returns the connection for the next request. An idle connection is pinged first, and replaced if it is dead. A
    /// failed request cannot simply be retried, because it may have taken effect.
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

/// Replaces a `MOVED` or `ASK` error, which only gives a slot number, with an error that says Redis Cluster is not
/// supported.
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

async fn connect(server: &Server, config: &AsyncConnectionConfig) -> Result<MultiplexedConnection, BoxError> {
    server.check()?;
    #[cfg(feature = "tls")]
    if server.may_use_tls() {
        crate::tls::provider::install();
    }
    catching(async {
        let client = match server {
            Server::Url(url) => match Sentinels::in_url(url) {
                Some(sentinels) => return sentinels?.connect(config).await,
                None => Client::open(url.as_str())?,
            },
            Server::Client(client) => Client::clone(client),
            Server::Sentinels(sentinels) => sentinels.lock().await.async_get_client().await.map_err(explain_role)?,
        };
        connect_to_primary(&client, config).await
    })
    .await
}

/// Adds a remedy to a `NOPERM` error. A `SentinelClient` checks each server with `ROLE`, which the ACL rule
/// `-@dangerous` forbids.
fn explain_role(error: RedisError) -> BoxError {
    if error.code() == Some("NOPERM") {
        format!("{error}; a `SentinelClient` needs a user with `+role`, unlike the URL `{SENTINEL_URL}`").into()
    } else {
        error.into()
    }
}

/// Connects, and fails if the server is a replica or a Sentinel. After a failover, the old address often leads to a
/// replica, which would answer reads but deliver nothing.
async fn connect_to_primary(
    client: &Client,
    config: &AsyncConnectionConfig,
) -> Result<MultiplexedConnection, BoxError> {
    let mut connection = client.get_multiplexed_async_connection_with_config(config).await?;
    // Ask for the server's role with `HELLO`, which needs no permission, unlike `ROLE` and `INFO`. If the server
    // answers with an error, skip the check: it may be a proxy that does not know the command.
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

/// A parsed `redis+sentinel://` URL. We ask the Sentinels ourselves, because the client's discovery needs permission to
/// run `ROLE` or `INFO`.
struct Sentinels<'u> {
    clients: Vec<Client>,
    /// The name that the Sentinels monitor.
    name: &'u str,
    scheme: &'u str,
    credentials: &'u str,
    database: &'u str,
}

impl<'u> Sentinels<'u> {
    /// Returns `None` if the URL is that of a single server.
    fn in_url(url: &'u str) -> Option<Result<Self, BoxError>> {
        match url.split_once("+sentinel://")? {
            (scheme @ ("redis" | "rediss"), rest) => Some(Self::parse(scheme, rest)),
            _ => None,
        }
    }

    /// Parses the part of the URL after the scheme. Errors never quote the URL, since it may contain a password.
    ///
    /// That part has the form `credentials@host1,host2/name/database?query`. The hosts are the Sentinels, and `name` is
    /// the primary that they monitor. `credentials` are for the primary, and the query has those for the Sentinels.
    fn parse(scheme: &'u str, url: &'u str) -> Result<Self, BoxError> {
        let (url, query) = url.split_once('?').unwrap_or((url, ""));
        let (credentials, url) = url.rsplit_once('@').unwrap_or(("", url));
        let (hosts, path) = url.split_once('/').unwrap_or((url, ""));
        let (name, database) = path.split_once('/').unwrap_or((path, ""));
        if name.is_empty() {
            return Err(format!("the URL lacks the name that the Sentinels monitor; write `{SENTINEL_URL}`").into());
        }

        let mut user = "";
        let mut password = "";
        for parameter in query.split_terminator('&') {
            match parameter.split_once('=') {
                Some(("sentinel_username", value)) => user = value,
                Some(("sentinel_password", value)) => password = value,
                _ => return Err("a URL of Sentinels only takes `sentinel_username` and `sentinel_password`".into()),
            }
        }

        let mut clients = Vec::new();
        for host in hosts.split(',').map(str::trim) {
            // An IPv6 address in brackets has colons even without a port. 26379 is Sentinel's default port.
            let has_port = host.contains(':') && !host.ends_with(']');
            let port = if has_port { "" } else { ":26379" };
            clients.push(Client::open(format!("{scheme}://{user}:{password}@{host}{port}"))?);
        }
        Ok(Self {
            clients,
            name,
            scheme,
            credentials,
            database,
        })
    }

    /// Asks each Sentinel for the primary, and connects to the first server that really is one. If all attempts fail,
    /// an error from a named server is preferred to one from a Sentinel, because it says more.
    async fn connect(&self, config: &AsyncConnectionConfig) -> Result<MultiplexedConnection, BoxError> {
        let mut sentinel_error = None;
        let mut primary_error = None;
        for sentinel in &self.clients {
            match self.ask(sentinel).await {
                Ok(primary) => match connect_to_primary(&primary, config).await {
                    Ok(connection) => return Ok(connection),
                    Err(error) => primary_error = Some(error),
                },
                Err(error) => sentinel_error = Some(error),
            }
        }
        Err(primary_error
            .or(sentinel_error)
            .unwrap_or_else(|| "the URL has no Sentinel".into()))
    }

    /// Asks one Sentinel for the primary's address, and returns a client for that address. This keeps the client's
    /// short default timeouts, so that a silent Sentinel leaves time to ask the others.
    async fn ask(&self, sentinel: &Client) -> Result<Client, BoxError> {
        let Self {
            name,
            scheme,
            credentials,
            database,
            ..
        } = self;
        let mut connection = sentinel.get_multiplexed_async_connection().await?;
        let primaries: Vec<HashMap<String, String>> =
            cmd("SENTINEL").arg("MASTERS").query_async(&mut connection).await?;
        let primary = primaries
            .iter()
            .find(|primary| primary.get("name").is_some_and(|found| found == name));
        let primary = primary.ok_or_else(|| format!("the name `{name}` was not found by the Sentinel"))?;

        let field = |key: &str| primary.get(key).map_or("", String::as_str);
        // `s_down` means that this Sentinel cannot reach the primary, and `o_down` that enough others agree.
        if field("flags")
            .split(',')
            .any(|flag| matches!(flag, "s_down" | "o_down"))
        {
            return Err(format!("the Sentinel reports that the primary `{name}` is down").into());
        }

        // An IPv6 address needs brackets in a URL.
        let address = match field("ip") {
            ip if ip.contains(':') => format!("[{ip}]:{}", field("port")),
            host => format!("{host}:{}", field("port")),
        };
        // Pass the credentials and the database on as they were written. `Client::open` decodes them.
        Ok(Client::open(format!("{scheme}://{credentials}@{address}/{database}"))?)
    }
}
