//! The main sequence of a delivery: begin, body, finish, confirm, retry, count and end.
//!
//! The attribute generates these steps, in this order, and leaves out those whose argument the handler lacks. The suite
//! `tidy` compares the two. The attribute cannot call this function instead, because rustc cannot prove that a
//! body which is passed as a closure is `Send`, and would report the body's errors far from where they are.

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::delivery::builder::Delivery;
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::transient::is_conflict;
use crate::expansion::ended::Retries;
use crate::expansion::run::Runs;
use crate::protocol::request::Request;

/// One delivery. A handler's effects come before it, each through `Runs::effect`.
#[expect(dead_code, reason = "it is only read, and checked by the compiler")]
async fn deliver<DB: Backend>(
    pool: &Pool<DB>,
    delivery: &Delivery<'_>,
    body: for<'t> fn(&'t mut DB::Connection) -> BoxFuture<'t, Result<(), Error>>,
) -> Result<Outcome<()>, Error> {
    let mut retries = Retries::new(3, |error: &Error| is_conflict(error));
    let mut runs = Runs::of::<DB::Connection>();
    let mut source = Some(pool);
    let ended = loop {
        // Takes a connection, begins a transaction, and claims the message.
        let ended = match runs
            .begin(
                source.take(),
                delivery.request().map(Request::Message),
                Error::from,
                None,
            )
            .await
        {
            // The delivery has ended without running the body: the message is a duplicate, or the claim failed.
            Err(ended) => ended,
            Ok(mut running) => {
                let result = running.span().within(body(running.transaction::<Tx<'_, DB>>())).await;
                // After `Ok`, this stores the value and the events, checks that the transaction is still the claim's,
                // and commits. Otherwise it rolls back. A body that runs only once does so at the end of its async
                // block, while its parameters are alive. The others leave it to `finish`.
                running.close(&result, |error| BodyError::from_error(error)).await;
                running.finish(result, |error| BodyError::from_error(error)).await
            }
        };
        // With `coalesce`, wait for the transaction that several deliveries share to commit. If it was rolled back, run
        // this delivery again.
        let Some(ended) = runs.confirm(ended).await else {
            continue;
        };
        // With `retries`, repeat a run that lost a conflict.
        if let Some(ended) = retries.over(ended).await {
            break ended;
        }
    };
    // With `attempts`, a failure is counted, and the last one makes the message a dead letter.
    let ended = runs.count(delivery, ended, |error| error).await;
    runs.end().await;
    ended.outcome()
}
