//! A relay's connection to the database, with a deadline on each wait.

use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backend::script::Script;
use crate::backend::statement::Statement;
use crate::features::outbox::queries::read_rows;
use crate::util::sqlx_internals::timeout;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::{autonomous, checkout};
use idem_duration as duration;

/// How long a wait on the database may take at first, unless the relay is told otherwise.
pub(super) const DEADLINE: Duration = Duration::from_secs(10);

/// A timeout doubles each time it is exceeded, so that a slow statement eventually succeeds. It grows by at most this
/// factor.
const GROWTH: u32 = 64;

/// After waiting for a connection, the relay keeps it for up to this many times as long as it waited.
const TENURE: u32 = 9;

/// Runs the relay's statements on one connection that it keeps, so that each statement need not queue at a busy pool.
pub(super) struct RelayConnection<'p, DB: Backend> {
    pub(super) pool: &'p Pool<DB>,
    deadline: Duration,
    state: Mutex<ConnectionState<DB>>,
}

struct ConnectionState<DB: Backend> {
    /// The connection, and until when it is kept between passes of the relay's loop instead of returning to the pool.
    held: Option<(ConnectionGuard<'static, DB>, Instant)>,
    /// The current timeout for each kind of query, by its `purpose`.
    deadlines: HashMap<&'static str, Duration>,
}

impl<'p, DB: Backend> RelayConnection<'p, DB> {
    pub(super) fn new(pool: &'p Pool<DB>, deadline: Duration) -> Self {
        let state = Mutex::new(ConnectionState {
            held: None,
            deadlines: HashMap::new(),
        });
        Self { pool, deadline, state }
    }

    /// Runs statements as one transaction, and decodes their rows. `purpose` names them in the timeout's error ("a
    /// request to read events"), and each purpose has its own adaptive timeout.
    pub(super) async fn select<T>(
        &self,
        purpose: &'static str,
        statements: impl Into<Statement>,
        read: fn(&dyn Row) -> sqlx::Result<T>,
    ) -> Result<Vec<T>, Error> {
        let mut held = self.state.lock().held.take();
        if self.pool.is_closed() {
            // Give the connection back, because closing a pool waits for the connections that are in use.
            held = None;
        }

        // Reuse the connection of the previous query. `until` is how long the relay may keep it between rounds.
        let (mut guard, until) = match held {
            Some(held) => held,
            None => self.connect().await?,
        };
        let queried = autonomous::send_or(&mut guard, Script::committed(statements), Error::at_outbox);
        let result = self.in_time(purpose, queried).await;

        // After a timeout, the connection is in the middle of a request, and dropping the guard closes it. Whatever broke
        // this connection has probably broken the pool's idle ones too.
        if guard.is_usable() {
            self.state.lock().held = Some((guard, until));
        } else {
            checkout::close_idle(self.pool);
        }
        read_rows(&result?, read)
    }

    /// Like [`select`](Self::select), for statements whose rows do not matter.
    pub(super) async fn execute(&self, purpose: &'static str, statements: &str) -> Result<(), Error> {
        self.select(purpose, statements, |_| Ok(())).await.map(drop)
    }

    /// Gets a connection now, so that a failure of the next statement is that statement's own.
    pub(super) async fn hold(&self) -> Result<(), Error> {
        let held = self.connect().await?;
        self.state.lock().held = Some(held);
        Ok(())
    }

    /// Returns the connection to the pool between rounds. If getting it took long, the relay keeps it for a while,
    /// since the relay would otherwise spend most of its time in the pool's queue.
    pub(super) fn rest(&self) {
        let held = self.state.lock().held.take_if(|(_, until)| *until <= Instant::now());
        drop(held);
    }

    /// Returns the connection to the pool now.
    pub(super) fn release(&self) {
        let held = self.state.lock().held.take();
        drop(held);
    }

    /// Acquires a connection. Also returns until when the relay may keep it between rounds.
    async fn connect(&self) -> Result<(ConnectionGuard<'static, DB>, Instant), Error> {
        let started = Instant::now();
        let guard = self
            .in_time("get a connection", ConnectionGuard::acquire(self.pool))
            .await?;
        // Keep a small pool's connection for a shorter time, because its other users depend on it more.
        let others = self.pool.options().get_max_connections().saturating_sub(1);
        Ok((guard, Instant::now() + started.elapsed() * others.min(TENURE)))
    }

    /// Runs `wait` under the timeout of its purpose. That timeout doubles when it is exceeded, and shrinks after a fast
    /// answer.
    async fn in_time<T>(
        &self,
        purpose: &'static str,
        wait: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let deadline = self
            .state
            .lock()
            .deadlines
            .get(purpose)
            .copied()
            .unwrap_or(self.deadline);
        let started = Instant::now();
        let result = timeout(deadline, Box::pin(wait)).await;
        let next = match result {
            Ok(_) => deadline.min(started.elapsed() * 4),
            Err(_) => deadline.saturating_mul(2),
        };

        let next = next.clamp(self.deadline, self.deadline.saturating_mul(GROWTH));
        self.state.lock().deadlines.insert(purpose, next);
        result.unwrap_or_else(|_| {
            let deadline = duration::write(Duration::new(deadline.as_secs(), deadline.subsec_millis() * 1_000_000));
            let text = format!("a request to {purpose} got no answer within {deadline}");
            Err(Error::at_outbox(io::Error::new(io::ErrorKind::TimedOut, text).into()))
        })
    }
}
