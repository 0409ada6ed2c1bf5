//! Hands OAuth tokens from an async function to librdkafka's clients.

use std::error::Error;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rdkafka::client::OAuthToken;
use rdkafka::{ClientConfig, ClientContext};
use tokio::runtime::Handle;

/// How long fetching a token may take. The client asks again ten seconds after a failure.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

type BoxError = Box<dyn Error + Send + Sync>;
type Fetching = Pin<Box<dyn Future<Output = Result<(String, SystemTime), BoxError>> + Send>>;

/// The user's function, which returns a token and when it expires.
#[derive(Clone)]
pub struct TokenSource(Arc<dyn Fn() -> Fetching + Send + Sync>);

// The function runs in a task of its own, so no caller sees it half-way through a panic.
impl UnwindSafe for TokenSource {}
impl RefUnwindSafe for TokenSource {}

impl TokenSource {
    /// Also makes the configuration use the tokens, over TLS unless it names another protocol.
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

/// The context of one client.
#[derive(Clone)]
pub struct Tokens {
    source: Option<(TokenSource, Handle)>,
    failure: Arc<Mutex<Option<String>>>,
}

impl Tokens {
    /// The source will run on the current runtime.
    #[must_use]
    pub fn new(source: Option<&TokenSource>) -> Self {
        Self {
            source: source.cloned().zip(Handle::try_current().ok()),
            failure: Arc::default(),
        }
    }

    /// Adds why the client has no token, if it has none. The client's own error is then only a timeout.
    pub fn explain(&self, error: impl Into<BoxError>) -> BoxError {
        match &*self.failure() {
            Some(failure) => format!("cannot get an OAuth token: {failure} ({})", error.into()).into(),
            None => error.into(),
        }
    }

    /// Blocks the thread that polls the client. The source runs in a task, so its panic cannot end that thread.
    fn fetch(&self) -> Result<(String, SystemTime), BoxError> {
        let (source, runtime) = self.source.clone().ok_or("there is no source; call `oauth(…)`")?;
        let (answer, answered) = mpsc::channel();
        let task = runtime.spawn(async move { answer.send(source.0().await).ok() });
        let answer = answered.recv_timeout(TOKEN_TIMEOUT);
        task.abort();
        match answer.map_err(|_| "the function given to `oauth` has panicked, or has not returned in time")?? {
            (_, expiry) if expiry <= SystemTime::now() => Err("the token has already expired".into()),
            token => Ok(token),
        }
    }

    fn failure(&self) -> MutexGuard<'_, Option<String>> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClientContext for Tokens {
    const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

    fn generate_oauth_token(&self, _: Option<&str>) -> Result<OAuthToken, Box<dyn Error>> {
        let fetched = self.fetch().map_err(|error| error.to_string());
        *self.failure() = fetched.as_ref().err().cloned();
        let (token, expiry) = fetched?;
        Ok(OAuthToken {
            token,
            // The broker takes the principal from the token.
            principal_name: "idem".to_owned(),
            // The client converts this to microseconds, which must not overflow.
            lifetime_ms: expiry.duration_since(UNIX_EPOCH)?.as_millis().min(1 << 50).try_into()?,
        })
    }
}
