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

/// The rdkafka context of one client. It fetches that client's tokens, and remembers why the last fetch failed.
#[derive(Clone)]
pub struct Tokens {
    source: Option<(TokenSource, Handle)>,
    failure: Arc<Mutex<Option<String>>>,
}

impl Tokens {
    /// Creates a context that runs `source` on the current tokio runtime. Pass `None` if the client does not use OAuth.
    #[must_use]
    pub fn new(source: Option<&TokenSource>) -> Self {
        Self {
            source: source.cloned().zip(Handle::try_current().ok()),
            failure: Arc::default(),
        }
    }

    /// Prefixes `error` with the reason why the last token fetch failed, if it did. A client without a token reports
    /// only a timeout.
    pub fn explain(&self, error: impl Into<BoxError>) -> BoxError {
        match &*self.failure() {
            Some(failure) => format!("cannot get an OAuth token: {failure} ({})", error.into()).into(),
            None => error.into(),
        }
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
            // Any name will do here, because the broker takes the principal from the token.
            principal_name: "idem".to_owned(),
            // Cap the expiry time, because librdkafka converts it to microseconds, which must not overflow.
            lifetime_ms: expiry.duration_since(UNIX_EPOCH)?.as_millis().min(1 << 50).try_into()?,
        })
    }
}
