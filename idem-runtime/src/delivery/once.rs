//! `once`: a delivery whose body is a closure.

use crate::backend::Backend;
use crate::delivery::claim::{ClaimResult, request_of, start};
use crate::delivery::outcome::Outcome;
use crate::error::Error;
use crate::message::key::Key;
use crate::message::replay::Codec;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Source;

/// Claims the message, runs the closure on the transaction's connection if the message is new, and commits both
/// together.
///
/// Prefer the attribute, which also checks your code. Use this if the consumer's name is only known at run time.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str, amount: i64) -> Result<(), Box<dyn std::error::Error>> {
/// use idem::Outcome;
/// use sqlx::SqliteConnection;
///
/// let outcome = idem::once(pool, "billing", event_id, async |tx: &mut SqliteConnection| {
///     sqlx::query("UPDATE accounts SET credits = credits + ?").bind(amount).execute(tx).await?;
///     Ok::<_, sqlx::Error>(amount)
/// })
/// .await?;
/// assert!(matches!(outcome, Outcome::Processed(_) | Outcome::Duplicate));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The closure's own error, after the rollback, or the library's, converted with `E::from(error)`. In both cases
/// nothing was applied (or, for [`Error::CommitUnknown`], it is unknown): let the broker redeliver the message. The
/// exception is [`Error::ClaimCommitted`], after which a redelivery would be a duplicate.
pub async fn once<'c, S, DB, K, F, T, E>(source: S, consumer: &str, key: K, body: F) -> Result<Outcome<T>, E>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
    K: Key,
    F: for<'t> AsyncFunc<&'t mut DB::Connection, Result<T, E>, Fut: Send>,
    E: From<Error>,
{
    let request = request_of(consumer, &key)?;
    run(source, &request, body, None).await
}

/// Runs a delivery whose body is a closure. With a codec, the value is stored, and returned to duplicates.
pub(crate) async fn run<'c, S, DB, F, T, E>(
    source: S,
    message: &MessageRequest<'_>,
    body: F,
    codec: Option<Codec<T>>,
) -> Result<Outcome<T>, E>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
    F: for<'t> AsyncFunc<&'t mut DB::Connection, Result<T, E>, Fut: Send>,
    E: From<Error>,
{
    let mut claim = match start(source, Request::Message(message)).await? {
        ClaimResult::Fresh(claim, _) => claim,
        ClaimResult::Ended(decision, trace) => return Ok(Outcome::from_decision(&decision, codec, trace)?),
    };
    let span = claim.trace.share();
    match span.within(body(&mut claim)).await {
        Ok(value) => {
            match codec {
                Some(codec) => claim.commit_json((codec.encode)(&value)).await?,
                None => claim.commit().await?,
            }
            Ok(Outcome::Processed(value))
        }
        Err(error) => {
            claim.try_rollback().await?;
            Err(error)
        }
    }
}

/// An async closure whose future has a name, so that it can be required to be `Send`. Implemented for every async
/// closure and every function that returns a future; you never need to name or implement it.
pub trait AsyncFunc<A, R>: AsyncFnOnce(A) -> R + FnOnce(A) -> <Self as AsyncFunc<A, R>>::Fut {
    /// The closure's future.
    type Fut: Future<Output = R>;
}

impl<F, A, R, Fut> AsyncFunc<A, R> for F
where
    F: AsyncFnOnce(A) -> R + FnOnce(A) -> Fut,
    Fut: Future<Output = R>,
{
    type Fut = Fut;
}
