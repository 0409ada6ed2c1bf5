//! `IdempotencyLayer`: the settings that the routes behind it share.

use std::fmt;
use std::sync::Arc;

use axum::http::request::Parts;
use idem::Backend;
use sqlx::Pool;

use crate::running::Running;

type Scope = dyn Fn(&Parts) -> Option<String> + Send + Sync;

/// Makes the routes behind it take effect once for each `Idempotency-Key`. Add it with `Router::route_layer`, inside
/// authentication and compression. GET, HEAD, OPTIONS and TRACE pass through untouched.
///
/// If the database fails, the response has the error for your logs, as the extension `Arc<idem::Error>`.
pub struct IdempotencyLayer<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) consumer: &'static str,
    pub(crate) scope: Arc<Scope>,
    pub(crate) is_key_required: bool,
    pub(crate) max_request_bytes: usize,
    pub(crate) documentation: Option<Arc<str>>,
    pub(crate) running: Arc<Running>,
}

impl<DB: Backend> IdempotencyLayer<DB> {
    /// A layer that stores its claims and responses under this consumer: see [`consumer!`](crate::consumer).
    ///
    /// `scope` returns whose request it is, such as the id of the client that your middleware has authenticated. Keys
    /// of different scopes have nothing in common. A repeated request gets its response without reaching the endpoint
    /// or its extractors, so **the scope must be authenticated before this layer**. It is stored with the key, so it
    /// should be an id of at most 250 bytes, and not a secret. A request whose scope is `None` or empty gets a 403.
    pub fn new<S: ToString>(
        pool: &Pool<DB>,
        consumer: &'static str,
        scope: impl Fn(&Parts) -> Option<S> + Send + Sync + 'static,
    ) -> Self {
        Self {
            pool: pool.clone(),
            consumer,
            scope: Arc::new(move |request| scope(request).as_ref().map(S::to_string)),
            is_key_required: true,
            max_request_bytes: 2 * 1024 * 1024,
            documentation: None,
            running: Arc::default(),
        }
    }

    /// Lets a request without a key run in a plain transaction, each time it is sent. By default it gets a 400.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.is_key_required = false;
        self
    }

    /// The largest body of a request. The layer reads it whole before it takes a connection. Default: 2 MiB.
    /// The endpoint's extractors have a limit of their own, axum's `DefaultBodyLimit`.
    #[must_use]
    pub fn max_request_bytes(mut self, bytes: usize) -> Self {
        self.max_request_bytes = bytes;
        self
    }

    /// The address at which your API documents its keys and how long they last. It is the `type` of each problem.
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
