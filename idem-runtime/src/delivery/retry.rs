//! `retry`: runs a delivery again after it lost a conflict.

use crate::error::convert::AsError;
use crate::error::transient::is_conflict;
use crate::protocol::trace::Trace;
use crate::util::backoff::Retries;

/// Runs a unit of work again if it lost a conflict with another transaction: after a serialization failure or a
/// deadlock, and only then. Between two runs it waits some milliseconds, outside of any transaction, with exponential
/// backoff and jitter.
///
/// The unit must be a whole delivery, with its transaction; a part of one cannot be run again. The wait uses the async
/// runtime that sqlx was built with, and panics outside of it. Handlers under the attribute get the same with `retries
/// = 3`.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str) -> Result<(), sqlx::Error> {
/// use sqlx::SqliteConnection;
///
/// let outcome = idem::retry(3, || {
///     idem::once(pool, "billing", event_id, async |tx: &mut SqliteConnection| {
///         sqlx::query("UPDATE accounts SET credits = credits + 1").execute(tx).await?;
///         Ok::<_, sqlx::Error>(())
///     })
/// })
/// .await?;
/// # Ok(())
/// # }
/// ```
///
/// Conflicts are recognised by their codes, so the error type has to expose its sources. If the claim itself meets a
/// conflict, before the body has run, idem claims again by itself, up to five times. SQLite has one writer at a time,
/// and so has no such conflicts.
///
/// # Errors
///
/// The unit's own: the last one, or the first that is not a conflict.
pub async fn retry<F, Fut, T, E, Kind>(retries: u32, mut unit: F) -> Result<T, E>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: AsError<Kind>,
{
    let mut backoff = Retries::new(retries);
    loop {
        match unit().await {
            Err(error) if is_conflict(error.as_error()) && backoff.is_left() => {
                // Drop the error before the wait, so that it need not be `Send`.
                drop(error);
                backoff.wait().await;
                Trace::runs_again(None);
            }
            result => return result,
        }
    }
}
