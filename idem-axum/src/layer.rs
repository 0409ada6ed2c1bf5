//! `IdempotencyLayer`: the settings that the routes behind it share.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::http::request::Parts;
use idem::Backend;
use idem::message::Fingerprint;
use sqlx::Pool;

use crate::running::Running;

type Scope = dyn Fn(&Parts) -> Option<String> + Send + Sync;
type Content = dyn Fn(&Parts, &[u8]) -> Result<Vec<u8>, idem::Error> + Send + Sync;

/// A layer that makes the routes behind it take effect once for each `Idempotency-Key`.
///
/// The layer begins a transaction, lends it to the handler as a [`Transaction`](crate::Transaction), and commits the
/// handler's writes together with its response. A repeated request gets that response. If a handler calls another
/// system, such as a payment provider, use [`endpoint`](crate::endpoint()) instead.
///
/// Add it with `Router::route_layer`, inside authentication and compression. GET, HEAD, OPTIONS and TRACE pass through
/// untouched.
///
/// # Example
///
/// ```no_run
/// use axum::{Extension, Router, http::StatusCode, routing::post};
/// use idem::http::{IdempotencyLayer, Transaction};
/// use sqlx::{Sqlite, SqlitePool};
///
/// /// What your authentication middleware puts into each request.
/// #[derive(Clone)]
/// struct Client(i64);
///
/// async fn debit(Extension(client): Extension<Client>, mut tx: Transaction<Sqlite>) -> StatusCode {
///     let update = sqlx::query("UPDATE accounts SET cents = cents - 100 WHERE id = ?");
///     match update.bind(client.0).execute(&mut *tx).await {
///         Ok(_) => StatusCode::CREATED,
///         Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
///     }
/// }
///
/// fn routes(pool: &SqlitePool) -> Router {
///     let consumer = idem::http::consumer!("debits", retain = "2d", redelivery = "24h");
///     let layer = IdempotencyLayer::atomic(pool, consumer, |request| Some(request.extensions.get::<Client>()?.0));
///     Router::new().route("/debits", post(debit)).route_layer(layer)
/// }
/// ```
///
/// # Failures
///
/// If the handler answers with a 4xx or 5xx, its writes are rolled back and the key can be used again. To make a 4xx
/// final instead, call [`Transaction::keep`](crate::Transaction::keep). The layer's own answers are problem details
/// (RFC 9457):
///
/// | Status | Cause |
/// |---|---|
/// | 400 | The key is missing or malformed, or the body cannot be read. |
/// | 403 | The request has no scope. |
/// | 409 | A request with this key is still running. The response has `Retry-After`. |
/// | 413 | The body is larger than [`max_request_bytes`](Self::max_request_bytes). |
/// | 422 | The key was used for a different request. |
/// | 500 | The handler panicked, its response is too large to store, or the database failed permanently. |
/// | 503 | The database failed with a transient error, or the pool stayed full. The response has `Retry-After`. |
///
/// A route may be behind the same layer twice, and still has one transaction. If two layers of one pool differ in their
/// consumer or scope, the route answers 500.
///
/// If the database fails, the response has the error for your logs, as the extension `Arc<idem::Error>`.
pub struct IdempotencyLayer<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) consumer: &'static str,
    pub(crate) scope: Arc<Scope>,
    pub(crate) fingerprint: Option<Arc<Content>>,
    pub(crate) finish_within: Duration,
    pub(crate) uses_whole_pool: bool,
    pub(crate) is_key_required: bool,
    pub(crate) max_request_bytes: usize,
    pub(crate) documentation: Option<Arc<str>>,
    pub(crate) running: Arc<Running>,
}

impl<DB: Backend> IdempotencyLayer<DB> {
    /// Creates a layer that stores its claims and responses under this consumer: see [`consumer!`](crate::consumer).
    ///
    /// A request succeeds or leaves nothing behind. After a 4xx or 5xx, its writes and events are rolled back and its key
    /// can be used again. [`Transaction::keep`](crate::Transaction::keep) makes a refusal final.
    ///
    /// `scope` returns whose request it is, such as the id of the client that your middleware has authenticated. Keys
    /// of different scopes have nothing in common. A repeated request gets its response without reaching the endpoint
    /// or its extractors, so **the scope must be authenticated before this layer**. It is stored with the key, so it
    /// should be an id of at most 250 bytes, and not a secret. A request whose scope is `None` or empty gets a 403.
    pub fn atomic<S: ToString>(
        pool: &Pool<DB>,
        consumer: &'static str,
        scope: impl Fn(&Parts) -> Option<S> + Send + Sync + 'static,
    ) -> Self {
        Self {
            pool: pool.clone(),
            consumer,
            scope: Arc::new(move |request| scope(request).as_ref().map(S::to_string)),
            fingerprint: None,
            finish_within: Duration::from_mins(1),
            uses_whole_pool: false,
            is_key_required: true,
            max_request_bytes: 2 * 1024 * 1024,
            documentation: None,
            running: Running::on(pool),
        }
    }

    /// Compares requests with one key by what this function returns, instead of by their bodies. It may return any
    /// `Serialize` value, also of headers. The method, path and query are always compared.
    ///
    /// The default ignores whitespace and the order of keys in JSON, the order of fields in a URL-encoded form or a
    /// query, and the boundary of a multipart body. It compares other bodies byte by byte.
    ///
    /// You can add or remove the function on a live endpoint: the default applies unless both requests had one. If you
    /// change what it returns, retries of earlier requests get a 422.
    ///
    /// ```
    /// # fn example<DB: idem::Backend>(layer: idem::http::IdempotencyLayer<DB>) {
    /// // Clients put the time of each attempt into the body.
    /// let layer = layer.fingerprint(|_, body| {
    ///     let Ok(serde_json::Value::Object(mut json)) = serde_json::from_slice(body) else {
    ///         return Err(body.to_vec());
    ///     };
    ///     json.remove("sent_at");
    ///     Ok(json)
    /// });
    /// # }
    /// ```
    #[must_use]
    pub fn fingerprint<C: Fingerprint>(mut self, content: impl Fn(&Parts, &[u8]) -> C + Send + Sync + 'static) -> Self {
        self.fingerprint = Some(Arc::new(move |head, body| Ok(content(head, body).form()?)));
        self
    }

    /// How long a request with a key may go on after its client has hung up, or an outer timeout layer has dropped it.
    /// If it finishes in time, the client's retry gets its response. Otherwise it is rolled back. Default: one minute.
    ///
    /// The request continues in a new Tokio task, with its span but without the task-local values of outer middleware.
    /// `Service::serve` waits for that task at a stop; with your own server, call `pool.close().await`. To limit how long an
    /// endpoint runs in any case, put a timeout layer inside this one.
    #[must_use]
    pub fn finish_within(mut self, limit: Duration) -> Self {
        self.finish_within = limit;
        self
    }

    /// Lets this layer's transactions take every connection. Use it only if no endpoint also uses the pool itself.
    ///
    /// By default, the layers and endpoints of a pool together leave a quarter of its connections free, rounded up, and
    /// on SQLite run one request at a time. Further requests wait for up to the pool's `acquire_timeout`, and then get
    /// a 503.
    #[must_use]
    pub fn use_whole_pool(mut self) -> Self {
        self.uses_whole_pool = true;
        self
    }

    /// Lets a request without a key run in a plain transaction, each time it is sent. By default it gets a 400.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.is_key_required = false;
        self
    }

    /// Limits a request's body. The layer reads it whole before it takes a connection. Default: 2 MiB.
    /// The endpoint's extractors have a limit of their own, axum's `DefaultBodyLimit`.
    #[must_use]
    pub fn max_request_bytes(mut self, bytes: usize) -> Self {
        self.max_request_bytes = bytes;
        self
    }

    /// Sets the URL at which your API documents its keys and how long they last. The layer's error responses give it as
    /// their `type`.
    #[must_use]
    pub fn documentation(mut self, address: &str) -> Self {
        self.documentation = Some(address.into());
        self
    }
}

impl<DB: Backend> Clone for IdempotencyLayer<DB> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            scope: Arc::clone(&self.scope),
            fingerprint: self.fingerprint.clone(),
            documentation: self.documentation.clone(),
            running: Arc::clone(&self.running),
            ..*self
        }
    }
}

impl<DB: Backend> fmt::Debug for IdempotencyLayer<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IdempotencyLayer")
            .field("consumer", &self.consumer)
            .finish_non_exhaustive()
    }
}
