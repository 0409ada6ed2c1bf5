//! The source that `idem-axum` gives to a handler that answers an HTTP request.

use std::cell::Cell;
use std::sync::Arc;

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::protocol::request::Request;
use crate::protocol::source::{Cached, Connecting, EffectSource, Source};
use crate::verdict::admission::Deadline;
use crate::verdict::received::Received;

/// A pool that knows when the server stops, and refuses a handler without `fingerprint`. A request has no dead letter, so
/// this source does not fit a handler with `attempts`.
#[derive(Debug)]
pub struct HttpSource<DB: Backend> {
    pool: Pool<DB>,
    received: Received,
    has_fingerprint: Cell<bool>,
}

impl<DB: Backend> HttpSource<DB> {
    /// The source for one request.
    #[must_use]
    pub fn new(pool: Pool<DB>, deadline: Option<Arc<dyn Deadline>>) -> Self {
        let received = Received::new([]);
        received.trail().deadline = deadline;
        Self {
            pool,
            received,
            has_fingerprint: Cell::new(false),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for HttpSource<DB> {
    type Database = DB;

    fn shared_pool(&self) -> Option<&Pool<DB>> {
        Some(&self.pool)
    }

    fn look_up(&self, request: Request<'_>) -> Cached {
        let has_fingerprint = matches!(request, Request::Message(message) if message.fingerprint.is_some());
        self.has_fingerprint.set(has_fingerprint);
        Cached::Unknown(None)
    }

    fn connect(self) -> Connecting<'c, DB> {
        const NO_FINGERPRINT: &str = "an endpoint needs a `fingerprint`, or a client that reuses a key would get the \
            answer to another request; name the path's parameters and the body, as in `fingerprint = \"(id, &payment)\"`";
        if !self.has_fingerprint.get() {
            return Box::pin(std::future::ready(Err(Error::Combination(NO_FINGERPRINT))));
        }
        self.received.on(&self.pool).connect()
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> EffectSource<'_> for HttpSource<DB> {}
