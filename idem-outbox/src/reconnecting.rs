//! One connection that all calls share, and that is replaced when it fails.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem::outbox::PublishError;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The least time between two attempts to connect.
const SPACING: Duration = Duration::from_millis(200);

pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Connects on first use, and again after the connection was retired.
pub(crate) struct Reconnecting<C>(Mutex<Option<Attempt<C>>>);

/// The last attempt to connect.
struct Attempt<C> {
    ended: Instant,
    result: Result<Arc<SharedConnection<C>>, Arc<dyn std::error::Error + Send + Sync>>,
}

/// An established connection. After a failure it is marked as *retired*, and the next call replaces it.
pub(crate) struct SharedConnection<C> {
    connection: C,
    is_retired: AtomicBool,
}

impl<C> Reconnecting<C> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the current connection, or connects if there is none or it is retired. Calls that were waiting for the
    /// same attempt all get its error.
    #[allow(dead_code, reason = "RabbitMQ's publisher only uses `open_or_keep`")]
    pub(crate) async fn open<F>(&self, connect: impl FnOnce() -> F) -> Result<Arc<SharedConnection<C>>, PublishError>
    where
        F: Future<Output = Result<C, Failure>>,
    {
        self.open_or_keep(|_| false, connect).await
    }

    /// Returns the shared connection, or calls `connect` if there is none yet or it was retired after a failure. Keeps
    /// a retired connection while `keep` returns `true`, for cases where reconnecting would not help.
    pub(crate) async fn open_or_keep<F>(
        &self,
        keep: impl Fn(&C) -> bool,
        connect: impl FnOnce() -> F,
    ) -> Result<Arc<SharedConnection<C>>, PublishError>
    where
        F: Future<Output = Result<C, Failure>>,
    {
        let called_at = Instant::now();

        // Hold the lock while connecting, so that concurrent calls wait for one attempt.
        let mut last = self.0.lock().await;
        if let Some(Attempt { ended, result }) = &*last {
            match result {
                Ok(open) if !open.is_retired.load(Relaxed) || keep(&open.connection) => return Ok(Arc::clone(open)),
                // An attempt failed while this call waited for the lock. Share its error instead of trying again.
                Err(error) if *ended > called_at => return Err(PublishError::unavailable(Arc::clone(error))),
                // The connection is retired, or an older attempt failed. Leave a pause between two attempts.
                _ => sleep_until(*ended + SPACING).await,
            }
        }

        let result = match timeout(CONNECT_TIMEOUT, Box::pin(connect())).await {
            Ok(Ok(connection)) => Ok(Arc::new(SharedConnection {
                connection,
                is_retired: AtomicBool::new(false),
            })),
            Ok(Err(error)) => Err(error.into()),
            Err(_) => Err(Failure::from("it has not accepted a connection in time").into()),
        };

        *last = Some(Attempt {
            ended: Instant::now(),
            result: result.clone(),
        });
        result.map_err(PublishError::unavailable)
    }
}

impl<C> SharedConnection<C> {
    /// Awaits `sending`, and retires the connection if the broker is unavailable. Dropping this future retires it too,
    /// which is how the relay's timeout gets rid of a silent connection.
    pub(crate) async fn watch<T>(
        &self,
        sending: impl Future<Output = Result<T, PublishError>>,
    ) -> Result<T, PublishError> {
        let retire_guard = RetireGuard(&self.is_retired);
        let answer = sending.await;
        if !matches!(answer, Err(PublishError::Unavailable(_))) {
            std::mem::forget(retire_guard);
        }
        answer
    }
}

/// Retires a connection when dropped. Later calls get a new connection, and the retired one closes once its running
/// calls end.
struct RetireGuard<'o>(&'o AtomicBool);

impl Drop for RetireGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl<C> Deref for SharedConnection<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.connection
    }
}
