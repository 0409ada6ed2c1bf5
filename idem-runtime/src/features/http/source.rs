//! The source that `idem-axum` gives to a handler that answers an HTTP request.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::find::carried;
use crate::features::http::exchange::Exchange;
use crate::features::http::keys::RequestKeys;
use crate::protocol::request::Request;
use crate::protocol::source::{Cached, Connecting, EffectSource, Source};
use crate::util::sqlx_internals::timeout;

const NO_FINGERPRINT: &str = "an endpoint needs a `fingerprint`, or a client that reuses a key would get the \
    answer to another request; name the path's parameters and the body, as in `fingerprint = \"(id, &payment)\"`";

/// How many milliseconds a request waits for another request with the same business key (or, without one, the same
/// key), if its handler has no `in_flight`.
const DEFAULT_WAIT: u32 = 10_000;

/// Even under `in_flight = "fail"`, a request waits this many milliseconds, because the request ahead of it may only
/// be reading a stored response.
const SHORTEST_WAIT: u32 = 250;

/// A pool that knows when the server stops, lets requests for one action take turns, and refuses a handler without
/// `fingerprint`. A request has no dead letter, so this source does not fit a handler with `attempts`.
pub struct HttpSource<DB: Backend> {
    exchange: Arc<Exchange<DB>>,
    /// How long to wait for the in-memory lock on the request's key. It stays `None` if the handler has no fingerprint,
    /// which makes `connect` fail.
    wait: Cell<Option<Duration>>,
}

impl<DB: Backend> HttpSource<DB> {
    /// The source for one request.
    #[must_use]
    pub fn new(exchange: &Arc<Exchange<DB>>) -> Self {
        Self {
            exchange: Arc::clone(exchange),
            wait: Cell::new(None),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for HttpSource<DB> {
    type Database = DB;

    fn shared_pool(&self) -> Option<&Pool<DB>> {
        Some(&self.exchange.pool.pool)
    }

    fn look_up(&self, request: Request<'_>) -> Cached {
        if let Request::Message(message) = request
            && message.fingerprint.is_some()
        {
            let wait = request.in_flight().milliseconds();
            let wait = wait.map_or(DEFAULT_WAIT, i32::unsigned_abs).max(SHORTEST_WAIT);
            self.wait.set(Some(Duration::from_millis(wait.into())));
            if let Some(keys) = RequestKeys::new(DB::SYNTAX, message) {
                self.exchange.keys.get_or_init(|| keys);
            }
        }
        Cached::Unknown(None)
    }

    fn connect(self) -> Connecting<'c, DB> {
        let wait = self.wait.get();
        let exchange = self.exchange;
        Box::pin(async move {
            let wait = wait.ok_or(Error::Combination(NO_FINGERPRINT))?;
            if let Some(keys) = exchange.keys.get() {
                let turn = timeout(wait, exchange.pool.gate.turn(&keys.consumer, keys.action())).await;
                let timed_out = |_| carried(Error::InFlight, io::Error::from(io::ErrorKind::TimedOut).into());
                *exchange.turn.lock() = Some(turn.map_err(timed_out)?);
            }
            let mut guard = exchange.connect().await?;
            guard.received = Some(exchange.received.clone());
            Ok(guard)
        })
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> EffectSource<'_> for HttpSource<DB> {}

impl<DB: Backend> fmt::Debug for HttpSource<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpSource").finish_non_exhaustive()
    }
}
