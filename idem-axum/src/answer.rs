//! Turns the result of an endpoint's handler into what its client is told.

use std::error::Error as StdError;

use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use futures_util::future::BoxFuture;
use idem::internal::compiled::entry;
use idem::internal::{Conclusion, Ending, Exchange, describe, redact};
use idem::message::InvalidKey;
use idem::{Backend, Error, Outcome};

use crate::endpoint::invites_retry;
use crate::problem::Problem;
use crate::reply::Refusal;

/// A response that is not ready to be sent. It may be a stored response that belongs to another client, so it must go
/// through [`conclude`](Self::conclude) first.
pub struct Draft {
    response: Response,
    ending: Ending,
}

impl Draft {
    /// Turns the outcome of an endpoint's handler into a draft of the response. Its `ending` tells the runtime whether
    /// the request succeeded, so that a refused request does not use up its business key.
    pub(crate) fn from_outcome(outcome: Outcome<Response>) -> Self {
        let response = match outcome {
            Outcome::Processed(response) => response,
            // The request is a repetition. Send the stored response, with the header `Idempotent-Replayed`.
            Outcome::Replayed(response) => replayed(response),
            Outcome::Duplicate | Outcome::Stale => {
                tracing::error!("an endpoint has stored no response for a repeated request; give its handler `replay`");
                return Self::from_problem(Problem::NoStoredResponse);
            }
        };

        // A 402 is kept apart from other refusals, because it says that no money was taken.
        let status = response.status();
        let ending = if status == StatusCode::PAYMENT_REQUIRED {
            Ending::PaymentRequired
        } else if status.is_client_error() || status.is_server_error() {
            Ending::Refusal
        } else {
            Ending::Success
        };

        Self { response, ending }
    }

    /// Chooses the response for a handler's error, from the first idem error and the first [`Refusal`] in its chain.
    ///
    /// A `Refusal` is the handler's own answer to the client, such as a 404. An effect is a call to an external API.
    pub(crate) fn from_error(error: &(dyn StdError + 'static)) -> Self {
        let mut chain = std::iter::successors(Some(error), |&error| error.source());
        let refusal: Option<&Refusal> = chain.find_map(<dyn StdError>::downcast_ref);
        let problem = match (Error::find(error), refusal) {
            (Some(Error::InFlight(_)), _) => Problem::InFlight,
            (Some(Error::Mismatch), _) => Problem::Mismatch,
            (Some(Error::InvalidKey(InvalidKey::Placeholder { .. })), _) => Problem::PlaceholderKey,
            // An effect is in doubt, or its result is unusable, or the request was given up, or its handler has committed
            // the claim itself. A retry cannot resolve any of these.
            (
                Some(
                    Error::EffectUncertain { .. }
                    | Error::EffectTooOld { .. }
                    | Error::EffectResult { .. }
                    | Error::GivenUp { .. }
                    | Error::ClaimCommitted { .. },
                ),
                _,
            ) => {
                log_failure(error);
                Problem::NeedsOperator
            }
            // The API declined the call, as with a rejected card, and the handler refuses with a 4xx that invites no
            // retry. Have that refusal stored, so that a repeated request gets it too.
            (Some(Error::EffectFailed { is_declined: true, .. }), Some(refusal)) if is_final(refusal) => {
                return Self {
                    response: Problem::Refused(refusal.clone()).respond(None),
                    ending: Ending::Declined(refusal.encode()),
                };
            }
            // Ignore the handler's `Refusal` if an effect (a call to an external API) has an unknown outcome. The
            // refusal would tell the client that nothing happened, although the API may have acted.
            (Some(Error::EffectFailed { is_unknown: true, .. }), _) | (_, None) => failed(error),
            (_, Some(refusal)) => Problem::Refused(refusal.clone()),
        };

        Self::from_problem(problem)
    }

    pub(crate) fn from_problem(problem: Problem) -> Self {
        let ending = match problem {
            Problem::Mismatch => Ending::Mismatch,
            _ => Ending::Failure,
        };
        let response = problem.respond(None);
        Self { response, ending }
    }

    /// Tells the runtime how the request ended, and returns the response to send. The runtime may replace this draft,
    /// for example with a refusal that it stored earlier, or with a 409 if the stored response is another client's.
    pub(crate) async fn conclude<DB: Backend>(self, exchange: &Exchange<DB>) -> Result<Response, Problem> {
        match conclude(exchange, self.ending).await {
            Ok(Conclusion::Unchanged) => Ok(self.response),
            Ok(Conclusion::Declined(stored)) => {
                let refusal = Refusal::decode(&stored).ok_or(Problem::NoStoredResponse)?;
                Ok(replayed(Problem::Refused(refusal).respond(None)))
            }
            Ok(Conclusion::OtherClient { consumer }) => {
                tracing::warn!(
                    consumer,
                    "a request was refused because its business key was used by another client, or by a request whose \
                     key has been pruned; if each client has its own ids, add the client to `business_key`"
                );
                Ok(Problem::OtherClient.respond(None))
            }
            Ok(Conclusion::Repeat) => Ok(Problem::NotRun.respond(None)),
            Err(error) => Err(failed(&error)),
        }
    }
}

entry! {
    fn conclude<'a, DB: Backend>(
        exchange: &'a Exchange<DB>,
        ending: Ending,
    ) -> BoxFuture<'a, Result<Conclusion, Error>> {
        Box::pin(exchange.conclude(ending))
    }
}

/// Whether a refusal may be stored for its key: it is a 4xx that does not ask the client to retry.
fn is_final(refusal: &Refusal) -> bool {
    refusal.status.is_client_error() && !invites_retry(refusal.status)
}

/// Logs a handler's error, and returns the problem that the client sees in its place.
fn failed(error: &(dyn StdError + 'static)) -> Problem {
    log_failure(error);
    let is_transient = idem::is_transient(error);
    Problem::Handler { is_transient }
}

/// Logs the start of a handler's error, which may quote a whole request.
fn log_failure(error: &(dyn StdError + 'static)) {
    let error = describe(error);
    let error = &*redact(&error, &[]);
    tracing::error!(error, "an endpoint has failed");
}

fn replayed(mut response: Response) -> Response {
    let value = HeaderValue::from_static("true");
    response.headers_mut().insert("idempotent-replayed", value);
    response
}
