//! Checks the settings of librdkafka's clients, and gives them a context that supplies OAuth tokens and keeps errors.

use std::error::Error;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rdkafka::client::{DefaultClientContext, OAuthToken};
use rdkafka::config::FromClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode as Code};
use rdkafka::{ClientConfig, ClientContext};
use tokio::runtime::Handle;

use crate::tls::NoTls;

/// How long fetching a token may take. The client asks again ten seconds after a failure.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// For how long the failure of a connection explains later errors. The client repeats a lasting one every 30 seconds.
const RECENT: Duration = Duration::from_mins(1);

type BoxError = Box<dyn Error + Send + Sync>;
type Fetching = Pin<Box<dyn Future<Output = Result<(String, SystemTime), BoxError>> + Send>>;

/// Fails if librdkafka refuses to create a client of the type `C` with these properties. It contacts no broker.
pub fn check<C: FromClientConfig>(config: &ClientConfig) -> Result<(), BoxError> {
    const SERVERS: [&str; 2] = ["bootstrap.servers", "metadata.broker.list"];
    let mut lists = SERVERS.iter().filter_map(|name| config.get(name));
    if lists.all(|list| list.trim().is_empty()) {
        return Err("the list of servers is empty; write it as `HOST:9092,HOST:9092`".into());
    }

    let mut offline = config.clone();
    for name in SERVERS {
        offline.remove(name);
    }
    // The error of a refused property also has its value, which may be a password.
    let reason = match offline.create::<C>() {
        Ok(_) => return Ok(()),
        Err(KafkaError::ClientConfig(_, reason, _, _) | KafkaError::ClientCreation(reason)) => reason,
        Err(error) => error.to_string(),
    };
    if asks_for_openssl(config) && !has_openssl() {
        return Err(NoTls("the properties ask for TLS, SCRAM or OAuth").into());
    }
    Err(format!("{reason}; correct the properties that you `set`").into())
}

fn asks_for_openssl(config: &ClientConfig) -> bool {
    let value = |name| config.get(name).unwrap_or_default().to_ascii_uppercase();
    let mut mechanisms = ["sasl.mechanism", "sasl.mechanisms"].into_iter().map(value);
    value("security.protocol").ends_with("SSL")
        || mechanisms.any(|mechanism| mechanism.starts_with("SCRAM") || mechanism == "OAUTHBEARER")
}

fn has_openssl() -> bool {
    let mut config = ClientConfig::new();
    config.set("builtin.features", "ssl").create_native_config().is_ok()
}

/// The user's function, which returns a token and when it expires.
#[derive(Clone)]
pub struct TokenSource(Arc<dyn Fn() -> Fetching + Send + Sync>);

// A `TokenSource` is unwind-safe: the user's function runs in its own task, so no caller can observe its state in the
// middle of a panic.
impl UnwindSafe for TokenSource {}
impl RefUnwindSafe for TokenSource {}

impl TokenSource {
    /// Wraps `fetch`, and configures `config` for SASL/OAUTHBEARER. The protocol becomes `SASL_SSL` unless `config`
    /// already sets one.
    pub fn new<F, E>(config: &mut ClientConfig, fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(String, SystemTime), E>> + Send + 'static,
        E: Into<BoxError>,
    {
        config.set("sasl.mechanism", "OAUTHBEARER");
        if config.get("security.protocol").is_none() {
            config.set("security.protocol", "SASL_SSL");
        }
        Self(Arc::new(move || {
            let fetching = fetch();
            Box::pin(async { fetching.await.map_err(Into::into) })
        }))
    }
}

/// The rdkafka context of one client. It fetches that client's tokens, and remembers why it cannot connect.
#[derive(Clone)]
pub struct Context {
    source: Option<(TokenSource, Handle)>,
    failures: Arc<Mutex<Failures>>,
}

#[derive(Default)]
struct Failures {
    /// Why the last fetch of a token failed, if it did.
    token: Option<String>,
    /// Why a connection to a broker last failed, and when.
    connection: Option<(String, Instant)>,
    are_all_down: bool,
}

impl Context {
    /// Creates a context that runs `source` on the current tokio runtime. Pass `None` if the client does not use OAuth.
    #[must_use]
    pub fn new(source: Option<&TokenSource>) -> Self {
        Self {
            source: source.cloned().zip(Handle::try_current().ok()),
            failures: Arc::default(),
        }
    }

    /// Prefixes `error` with the reason why the client has no token or no connection, if that is known. The client's own
    /// error is only a timeout in either case.
    pub fn explain(&self, error: impl Into<BoxError>) -> BoxError {
        let failures = self.failures.lock();
        match (&failures.token, &failures.connection) {
            (Some(failure), _) => format!("cannot get an OAuth token: {failure} ({})", error.into()).into(),
            (None, Some((failure, at))) if at.elapsed() < RECENT => format!("{failure} ({})", error.into()).into(),
            _ => error.into(),
        }
    }

    /// Whether the connections to all brokers have failed at some time.
    #[must_use]
    pub fn have_all_failed(&self) -> bool {
        self.failures.lock().are_all_down
    }

    /// Forgets the failures of connections, because a broker has answered.
    pub fn note_answer(&self) {
        self.failures.lock().connection = None;
    }

    /// Fetches a token, blocking the thread that polls the client. The user's function runs in a tokio task, so a panic
    /// in it cannot end that thread.
    fn fetch(&self) -> Result<(String, SystemTime), BoxError> {
        let (source, runtime) = self.source.clone().ok_or("there is no source; call `oauth(…)`")?;
        let (token_tx, token_rx) = mpsc::channel();
        let task = runtime.spawn(async move { token_tx.send(source.0().await).ok() });
        let answer = token_rx.recv_timeout(TOKEN_TIMEOUT);
        task.abort();

        match answer.map_err(|_| "the function given to `oauth` has panicked, or has not returned in time")?? {
            (_, expiry) if expiry <= SystemTime::now() => Err("the token has already expired".into()),
            token => Ok(token),
        }
    }
}

impl ClientContext for Context {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn error(&self, error: KafkaError, reason: &str) {
        match error.rdkafka_error_code() {
            Some(Code::PartitionEOF) => return,
            Some(Code::AllBrokersDown) => self.failures.lock().are_all_down = true,
            Some(Code::BrokerTransportFailure | Code::Resolve | Code::SSL | Code::Authentication) => {
                self.failures.lock().connection = Some((reason.to_owned(), Instant::now()));
            }
            _ => {}
        }
        DefaultClientContext.error(error, reason);
    }

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let fetched = self.fetch().map_err(|error| error.to_string());
        self.failures.lock().token = fetched.as_ref().err().cloned();
        let (token, expiry) = fetched?;
        Ok(OAuthToken {
            token,
            // Any name will do here, because the broker takes the principal from the token.
            principal_name: "idem".to_owned(),
            // Cap the expiry time, because librdkafka converts it to microseconds, which must not overflow.
            lifetime_ms: expiry.duration_since(UNIX_EPOCH)?.as_millis().min(1 << 50).try_into()?,
        })
    }
}
