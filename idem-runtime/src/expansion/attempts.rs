//! Runs a delivery with `attempts`, by adding the steps of [`Attempt`] before and after the ordinary ones.

use std::error::Error as StdError;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::delivery::batch::Batch;
use crate::delivery::builder::Delivery;
use crate::delivery::once::AsyncFunc;
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::convert::AsError;
use crate::expansion::ended::{Ended, Origin};
use crate::expansion::run::Runs;
use crate::features::attempts::attempt::Attempt;
use crate::features::attempts::second;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::received::ReceivedSource;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Source;
use crate::verdict::blame::Failure;
use crate::verdict::group::describe;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::received::results::hash;
use futures_util::future::BoxFuture;

/// Borrows a handler's error as a `dyn Error`.
pub(super) type View<E> = fn(&E) -> &(dyn StdError + 'static);

/// The error of a handler with `attempts`.
#[diagnostic::on_unimplemented(
    message = "`attempts` cannot tell whether a `{Self}` is worth another attempt, or describe it in a dead letter",
    label = "the error must expose its text and its sources",
    note = "implement `std::error::Error` for it (with thiserror: `#[derive(thiserror::Error)]`); `anyhow::Error` and `Box<dyn Error + Send + Sync>` work as they are",
    note = "if the type wraps `anyhow::Error`, implement `AsRef<dyn std::error::Error + Send + Sync>` for it instead"
)]
pub trait Viewed<Kind> {
    const VIEW: View<Self>;
}

#[diagnostic::do_not_recommend]
impl<E: AsError<Kind>, Kind> Viewed<Kind> for E {
    const VIEW: View<Self> = E::as_error;
}

/// Requires that the error of a handler with `attempts` can be examined.
pub fn view<E: Viewed<Kind>, Kind>() -> View<E> {
    E::VIEW
}

/// What a handler with `attempts` delivers.
pub trait Counted: Sync {
    /// The message whose attempts are counted. There is none in an invalid delivery, or in a batch of several.
    fn message(&self) -> Option<&MessageRequest<'_>>;
}

impl Counted for Delivery<'_> {
    fn message(&self) -> Option<&MessageRequest<'_>> {
        self.valid()
    }
}

impl Counted for Batch<'_> {
    fn message(&self) -> Option<&MessageRequest<'_>> {
        self.single.as_ref()
    }
}

impl<'c, DB: Backend> Runs<'c, DB> {
    /// Makes the delivery count as one of this many attempts, and returns its source.
    pub fn counting<S: ReceivedSource<'c, Database = DB>>(&mut self, source: S, attempts: u32) -> S {
        let (received, pool) = source.parts();
        self.attempt = Some(Box::new(Attempt::new(received, pool, attempts)));
        source
    }

    /// Counts the attempts of a handler without `attempts`, if its source asks for that and its error can be examined.
    /// In that case, returns the view to pass to [`count`](Self::count).
    pub fn counting_if_asked<S, E>(&mut self, source: &S, view: Option<View<E>>) -> Option<View<E>>
    where
        S: Source<'c, Database = DB>,
    {
        let view = view?;
        let (received, pool) = source.asks_to_count()?;
        let attempts = received.0.policy.attempts.max(1);
        self.attempt = Some(Box::new(Attempt::new(received, pool, attempts)));
        Some(view)
    }

    /// Records how the delivery ended, and stores the verdict in its `Received`. Does nothing in the replay of a dead
    /// letter, which the replayer records itself.
    ///
    /// Returns the delivery's result, `ended`. Its error may be replaced, for example by `GivenUp` if the message
    /// became a dead letter. `view` lets this function inspect the handler's error type.
    pub async fn count<T, E>(&mut self, counted: &dyn Counted, mut ended: Ended<T, E>, view: View<E>) -> Ended<T, E> {
        let attempt = self.attempt.take();
        let Some(mut attempt) = attempt.filter(|attempt| !attempt.received.is_replay()) else {
            return ended;
        };
        let Some(message) = counted.message() else {
            // A batch counts no attempts, since its failure does not say which message is at fault.
            end_batch(&mut attempt, self.driver.slot.guard.take(), ended.result.is_ok()).await;
            return ended;
        };

        // If the claim failed because another message with the same key was dead-lettered, store this message as a dead
        // letter too, so that its payload is not lost.
        if matches!(&ended.result, Err(Origin::Library(error)) if second::may_be(message, error)) {
            let error = second::keep(&mut self.driver.slot.guard, &attempt.pool, message, &attempt.received).await;
            ended.result = Err(Origin::Library(error));
        }

        // The call has ended, so a timeout can no longer be charged to it. Classify its result.
        let policy = &attempt.received.0.policy;
        let identity = hash(message.identity());
        attempt.received.unfinished().ended(identity);
        let failure = match &ended.result {
            Ok(outcome) => {
                attempt.received.succeeded(message.consumer, identity, outcome);
                None
            }
            // The message is already a dead letter, so there is no failure to count.
            Err(Origin::Library(Error::GivenUp { .. })) => None,
            Err(Origin::Library(error)) => Some(Failure::from_error(error, policy)),
            Err(Origin::Body(error)) => Some(Failure::from_body_error(view(error), policy)),
        };

        // Count the failure, or delete the count. The verdict says what to tell the broker after an error.
        let (verdict, replacement) = record(&mut attempt, self.driver.slot.guard.take(), message, failure).await;

        // Convert an error to the handler's type, and leave its text and verdict in `Received` for the consumer.
        ended.result = ended.result.map_err(|origin| {
            let error = match replacement.map_or(origin, Origin::Library) {
                Origin::Library(error) => (ended.failed)(error),
                Origin::Body(error) => error,
            };

            // An error is only acknowledged if the message is a dead letter.
            if let Verdict::Acknowledge { .. } = verdict {
                attempt.received.has_letter(message);
            }
            attempt
                .received
                .note(message.consumer, identity, Some((describe(view(&error)), verdict)));
            Origin::Body(error)
        });
        ended
    }
}

entry! {
    /// Counts a failed attempt, or deletes the count after a success. Returns what to tell the broker if the delivery
    /// ends in an error, and an error to return in place of the delivery's own.
    fn record<'a, DB: Backend>(
        attempt: &'a mut Attempt<DB>,
        guard: Option<ConnectionGuard<'a, DB>>,
        message: &'a MessageRequest<'_>,
        failure: Option<Failure>,
    ) -> BoxFuture<'a, (Verdict, Option<Error>)> {
        const SETTLED: Verdict = Verdict::Acknowledge {
            reason: Reason::GivenUp,
        };
        if let Some(failure) = failure {
            return Box::pin(attempt.failed(guard, message, failure));
        }
        // A first delivery has no row to delete, so spare it the large future that would delete one.
        if !attempt.is_recorded() {
            return Box::pin(std::future::ready((SETTLED, None)));
        }
        Box::pin(async move {
            attempt.settled(guard, message).await;
            (SETTLED, None)
        })
    }
}

entry! {
    fn end_batch<'a, DB: Backend>(
        attempt: &'a mut Attempt<DB>,
        guard: Option<ConnectionGuard<'a, DB>>,
        has_succeeded: bool,
    ) -> BoxFuture<'a, ()> {
        Box::pin(attempt.batch.end(guard, has_succeeded))
    }
}

impl Delivery<'_> {
    /// Like [`once`](Self::once), as one of at most this many attempts: `attempts` without the attribute. The source is
    /// [`received.on(&pool)`](crate::Received::on). Create the tables with
    /// [`DeadLetters::migrate`](crate::DeadLetters::migrate).
    ///
    /// # Errors
    ///
    /// Those of [`once`](Self::once), [`Error::GivenUp`], [`Error::Letter`] and [`Error::Suspended`].
    /// [`Error::Combination`] for zero attempts, or with a [`time`](Self::time).
    pub async fn attempt<'c, S, DB, F, T, E, Kind>(self, attempts: u32, source: S, body: F) -> Result<Outcome<T>, E>
    where
        S: ReceivedSource<'c, Database = DB>,
        DB: Backend,
        F: for<'t> AsyncFunc<&'t mut DB::Connection, Result<T, E>, Fut: Send>,
        E: From<Error> + AsError<Kind>,
    {
        if attempts == 0 {
            return Err(Error::Combination("with zero attempts no message would run; allow at least one").into());
        }

        // Take the steps that the attribute generates: begin and claim, run the body, commit or roll back, and count.
        let delivery = self.with_letters();
        let mut runs = Runs::of::<DB::Connection>();
        let source = runs.counting(source, attempts);
        let request = delivery.request().map(Request::Message);
        let ended = match runs.begin(Some(source), request, E::from, None).await {
            Ok(mut running) => {
                let result = running.span().within(body(running.transaction::<Tx<'_, DB>>())).await;
                running
                    .finish(result, |error| BodyError::from_error(error.as_error()))
                    .await
            }
            // There is no body to run: the message is a duplicate, or the claim failed.
            Err(ended) => ended,
        };
        runs.count(&delivery, ended, E::as_error).await.outcome()
    }
}
