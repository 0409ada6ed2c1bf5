//! `batch`: delivers the messages of a failed batch one by one.

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;

use futures_util::FutureExt as _;

use crate::backend::options;
use crate::delivery::outcome::{BatchOutcome, Outcome};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::committed::CommittedClaim;
use crate::error::convert::AsError;
use crate::error::transient::{Reach, reach, reach_of_batch};
use crate::protocol::trace::Trace;

/// Delivers a batch to a handler with `each`. If that fails, delivers its messages one by one, so that a poison message
/// does not hold up the others. The results are in the order of the messages: acknowledge each `Ok`, and let each `Err`
/// be redelivered or go to the dead letters, depending on the error. The handler's value belongs to the whole batch,
/// and is dropped: a processed message is `Processed(())`.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # use idem::{BatchOutcome, Outcome};
/// # use sqlx::SqlitePool as Pool;
/// # #[derive(Clone)] struct Event;
/// # async fn add_credits(_: &Pool, _: Vec<Event>) -> Result<BatchOutcome<()>, sqlx::Error> { unimplemented!() }
/// # fn acknowledge(_: usize) {}
/// # async fn example(pool: &Pool, events: Vec<Event>) {
/// // #[idempotent(key = "event.id", consumer = "billing", each = "event in events")]
/// // async fn add_credits(tx: &mut PgConnection, events: Vec<Event>) -> Result<(), sqlx::Error> { … }
/// let results = idem::batch(events, |events| add_credits(pool, events)).await;
/// for (index, result) in results.into_iter().enumerate() {
///     match result {
///         Ok(Outcome::Processed(()) | Outcome::Duplicate) => acknowledge(index),
///         Ok(_) => acknowledge(index),
///         Err(error) => eprintln!("message {index}: {error}"),
///     }
/// }
/// # }
/// ```
///
/// Whatever happens, a message is processed at most once, since its claim decides. The batch's own error is replaced by
/// those of the single messages. If the database cannot be reached, the remaining messages are not tried
/// ([`Error::NotTried`]), so that a hundred messages do not wait for a hundred timeouts. That happens at once if one of
/// the library's own steps before the body fails that way, and after two messages in a row if a pool has no connection,
/// since it may be another pool of the handler's. Errors in the body never stop the rest. Once a message was in flight
/// for as long as `in_flight` allows, later ones are not waited for: a message that another worker is processing fails
/// at once, or on MySQL after a second (unless the handler runs in its own task).
///
/// # Errors
///
/// None; each message has its own result.
///
/// # Panics
///
/// If the handler panics for a message delivered on its own. The remaining messages are delivered first, then the first
/// panic resumes; redeliveries find the processed messages done. To acknowledge those right away, and get an error for
/// the message that panics, run the handler in its own task: `idem::batch(events, |events| async move {
/// tokio::spawn(add_credits(…, events)).await? })`, with an error type that accepts tokio's `JoinError`.
///
/// # Collecting a batch
///
/// If your broker delivers messages singly, collect what has already arrived with `ready_chunks` from futures, or with
/// tokio's `recv_many`. Neither waits for a batch to fill up.
///
/// `idem::batch` may call its closure several times, so the closure cannot capture `&mut worker`. Use the pool, or put
/// the worker in a `tokio::sync::Mutex`. If the handler has `attempts`, pass it the `Received` of the closure's first
/// message.
pub async fn batch<M, F, Fut, T, E, Kind>(messages: Vec<M>, handler: F) -> Vec<Result<Outcome<()>, E>>
where
    M: Clone,
    F: Fn(Vec<M>) -> Fut,
    Fut: Future<Output = Result<BatchOutcome<T>, E>>,
    E: From<Error> + AsError<Kind>,
{
    let count = messages.len();

    // Try the whole batch first. `caught` returns a panic as `Err`.
    let whole = match caught(false, || handler(messages.clone())).await {
        Ok(Ok(outcome)) => return settled(count, &outcome),
        // Single deliveries would not help if there is only one message, or the database is unreachable.
        Ok(Err(error)) if count == 1 || reach_of_batch(error.as_error()) == Reach::Gone => {
            return stopped(count, error);
        }
        Err(panic) if count == 1 => resume_unwind(panic),
        // If the batch has committed its claims, each single delivery would pass for a duplicate.
        Ok(Err(error)) => match CommittedClaim::find(error.as_error()) {
            Some(claim) => return (0..count).map(|_| Err(claim.error().into())).collect(),
            None => Err(error),
        },
        Err(_) => Ok(()),
    };

    // The batch failed or panicked, so deliver the messages one by one. `hurries` is set once a delivery has waited in
    // vain for another worker, and keeps the later ones from waiting too.
    let mut results = Vec::with_capacity(count);
    let mut hurries = whole.is_err_and(|error| is_in_flight(&error));
    let mut panicked = None;
    let mut previous_reach = Reach::There;
    for message in messages {
        // Each result also shows whether the database is reachable: `There`, `InDoubt` or `Gone`.
        let current_reach = match caught(hurries, || handler(vec![message])).await {
            Ok(Ok(outcome)) => {
                results.extend(settled(1, &outcome));
                Reach::There
            }
            Ok(Err(error)) => {
                let reach = reach(error.as_error());
                hurries |= is_in_flight(&error);
                results.push(Err(error));
                reach
            }
            Err(panic) => {
                panicked.get_or_insert(panic);
                Reach::There
            }
        };
        // Stop delivering the batch's remaining messages if the database is unreachable, or if two messages in a row
        // timed out waiting for a pool's connection. One message could exhaust a pool by itself, but two in a row
        // suggest an outage.
        if current_reach == Reach::Gone || current_reach == Reach::InDoubt && previous_reach == Reach::InDoubt {
            break;
        }
        previous_reach = current_reach;
    }

    if let Some(panic) = panicked {
        resume_unwind(panic);
    }
    results.resize_with(count, not_tried);
    results
}

/// Splits the outcome of a committed batch into one result for each message.
fn settled<T, E>(messages: usize, outcome: &BatchOutcome<T>) -> Vec<Result<Outcome<()>, E>> {
    let mut results: Vec<_> = (0..messages).map(|_| Ok(Outcome::Duplicate)).collect();
    for index in &outcome.fresh {
        if let Some(result) = results.get_mut(*index) {
            *result = Ok(Outcome::Processed(()));
        }
    }
    results
}

/// The results of a batch whose first message has this error, and whose other messages were not tried.
fn stopped<E: From<Error>>(messages: usize, error: E) -> Vec<Result<Outcome<()>, E>> {
    let mut results = vec![Err(error)];
    results.resize_with(messages, not_tried);
    results
}

fn not_tried<E: From<Error>>() -> Result<Outcome<()>, E> {
    let error = Error::NotTried(Cause::out_of_reach());
    Trace::failed_outside(&error);
    Err(error.into())
}

type Panic = Box<dyn Any + Send>;

fn is_in_flight<Kind, E: AsError<Kind>>(error: &E) -> bool {
    matches!(Error::find(error.as_error()), Some(Error::InFlight(_)))
}

/// Runs the handler, and returns a panic as `Err`. If `hurries` is true, the handler does not wait for another worker
/// that is processing the same message. Nothing of the handler is used after a panic, which justifies
/// `AssertUnwindSafe`.
pub(crate) fn caught<Fut: Future>(
    hurries: bool,
    handler: impl FnOnce() -> Fut,
) -> impl Future<Output = Result<Fut::Output, Panic>> {
    let called = catch_unwind(AssertUnwindSafe(handler));
    async move {
        let mut future = pin!(AssertUnwindSafe(called?).catch_unwind());
        poll_fn(|context| {
            let outside = options::hurry(hurries);
            let polled = future.as_mut().poll(context);
            options::hurry(outside);
            polled
        })
        .await
    }
}
