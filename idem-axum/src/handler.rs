//! Turns an `#[idempotent]` function into an axum handler.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::error::AsError;
use idem::internal::{Deadline, Exchange, HttpSource};
use idem::{Backend, Outcome};
use sqlx::Pool;

use crate::answer::Draft;
use crate::problem::Problem;
use crate::running::{EndpointGate, Running};
use crate::{detach, nesting};

/// How long a handler may go on after its client has hung up. Each of its effects has a timeout of its own.
const FINISH_WITHIN: Duration = Duration::from_mins(10);

/// Turns an `#[idempotent]` function into an axum handler that takes effect once for each `Idempotency-Key`.
///
/// The function can have effects and publish events. Its first parameter is the transaction, and up to eight more are
/// axum's extractors.
///
/// ```no_run
/// use axum::{Router, extract::Path, http::StatusCode, routing::post};
/// use idem::http::{IdempotencyKey, Refusal, Reply, endpoint};
/// # use sqlx::{SqliteConnection, SqlitePool};
///
/// #[idem::idempotent(
///     key = "request.of(account)",
///     consumer = "top-ups",
///     fingerprint = "cents",
///     replay,
///     redelivery = "24h",
///     retain = "7d"
/// )]
/// async fn top_up(
///     tx: &mut SqliteConnection,
///     request: IdempotencyKey,
///     Path((account, cents)): Path<(i64, u32)>,
/// ) -> anyhow::Result<Reply<i64>> {
///     let update = sqlx::query_scalar("UPDATE accounts SET cents = cents + ? WHERE id = ? RETURNING cents");
///     let balance = update.bind(cents).bind(account).fetch_optional(tx).await?;
///     let balance = balance.ok_or(Refusal::new(StatusCode::NOT_FOUND, "There is no such account."))?;
///     Ok(Reply(StatusCode::CREATED, balance))
/// }
///
/// fn routes(pool: &SqlitePool) -> Router {
///     Router::new().route("/accounts/{id}/top-ups/{cents}", post(endpoint(pool, top_up)))
/// }
/// ```
///
/// # The attribute's arguments
///
/// | Argument | Why |
/// |---|---|
/// | `key` | Usually [`IdempotencyKey::of`](crate::IdempotencyKey::of) the client. Extractors also run for a repeated request, so one can authenticate it. |
/// | `fingerprint` | Required: everything in the request that decides the result. Without it, each request gets a 500. |
/// | `replay` | Stores the `Ok` value, such as a [`Reply`](crate::Reply), of up to 64 KiB. Without it, a repeated request gets a 500. |
/// | `business_key` | Optional: the action, which succeeds once under any number of keys. Include the client if its ids are its own. A refusal leaves it free; see [`Reply`](crate::Reply). |
/// | `redelivery`, `retain` | How long clients may retry, and when the pruner removes the claim. |
///
/// The handler has its pool's [`Tenant`](idem::Tenant). It cannot have `attempts`, because it is the client that retries.
///
/// # Responses and failures
///
/// | If | The answer is |
/// |---|---|
/// | the handler returns `Ok` | that value, after the commit, whatever its status |
/// | the request is repeated | the stored value, with `Idempotent-Replayed: true` |
/// | the first request is still running after the handler's `in_flight` (by default ten seconds), or the service has no time left for an effect | 409, with `Retry-After` |
/// | the key was used with another fingerprint, or is in use for another business key | 422, before any call |
/// | the same client has used the business key, with another key | that response |
/// | another client has used the business key | 409, and a warning in the log. Without an effect, the same client gets this too once its first key has been pruned. |
/// | the error is or wraps a [`Refusal`](crate::Refusal) | that refusal. It is stored for the key if a call was declined with it |
/// | the error is transient, or an effect's outcome is unknown | 503, with `Retry-After` |
/// | an effect is uncertain or too old, or the handler has [committed its own claim](idem::Error::ClaimCommitted) | 500, which says that it needs an operator |
/// | the handler fails in another way, or panics | 500 |
///
/// After an error, the writes and events are rolled back, and a retry runs the body again. An effect that has succeeded is
/// not called again, but **stays unrecorded unless the client retries**, or the handler of the provider's webhook claims
/// the same business key. So validate the request in an extractor, before any effect, and let the body record what has
/// happened. If a charge has gone through and you cannot deliver, record a pending refund and reply with a success,
/// such as 202. The causes of a 500 or 503 are logged with `tracing`.
///
/// # Concurrency and disconnects
///
/// Requests for one action take turns, and wait without a connection. Endpoints and layers together leave a quarter of the
/// pool free, and on SQLite use one connection at a time. A request holds none while its provider is called.
///
/// If the client hangs up, the handler continues in a task of its own for up to ten minutes, so that no call to a
/// provider is cut off. `Service::serve` waits for that task when it stops.
pub fn endpoint<DB, F, P, Kind, S, Via>(pool: &Pool<DB>, handler: F) -> Endpoint<S>
where
    DB: Backend,
    F: EndpointFn<DB, P, Kind>,
    P: Extractors<S, Via>,
    S: Send + Sync + 'static,
{
    let shared = Arc::new((pool.clone(), Running::on(pool), handler));
    Endpoint(Arc::new(move |request, state| {
        let shared = Arc::clone(&shared);
        Box::pin(async move {
            let (pool, running, handler) = &*shared;

            // The gate makes requests for one action take turns, and limits how many connections they use. Behind an
            // `IdempotencyLayer`, the request already holds a permit for a connection.
            let gate = EndpointGate {
                running: Arc::clone(running),
                needs_permit: !nesting::is_behind_layer(request.extensions(), running),
            };

            // The exchange holds this request's state for the runtime, including the deadline of a service that stops.
            let deadline = request.extensions().get::<Arc<dyn Deadline>>().cloned();
            let exchange = Arc::new(Exchange::new(pool.clone(), Box::new(gate), deadline));

            // Run the extractors. If they accept the request, create the handler's future.
            let delivery = match P::take(request, &state).await {
                Ok(parameters) => handler.answer(HttpSource::new(&exchange), parameters),
                Err(rejection) => return rejection,
            };

            // Run the handler, and treat a panic as a failure. `conclude` may replace the response, for example if the
            // stored one belongs to another client.
            let answer = async move {
                let draft = AssertUnwindSafe(delivery).catch_unwind().await;
                let draft = draft.unwrap_or_else(|_| Draft::from_problem(Problem::Handler { is_transient: false }));
                draft.conclude(&exchange).await
            };

            // If the client hangs up, let the handler finish in a task of its own.
            let answer = detach::on_drop(FINISH_WITHIN, Box::pin(answer)).await;
            answer.unwrap_or_else(|problem| problem.respond(None))
        })
    }))
}

/// The axum handler that [`endpoint`] returns. `S` is the router's state.
// `Endpoint` is not generic over the function. Otherwise rustc would report each mistake in that function twice.
pub struct Endpoint<S>(Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>);

/// A function that [`endpoint`] accepts. `P` is the tuple of its extractors.
#[diagnostic::on_unimplemented(
    message = "this function cannot be an endpoint",
    label = "expected an `#[idempotent]` function, with the transaction first and at most eight extractors",
    note = "it can have none of `attempts`, `pool` and `each`"
)]
pub trait EndpointFn<DB: Backend, P, Kind>: Send + Sync + 'static {
    /// Calls the `#[idempotent]` function for one request, and converts its result into a response.
    #[doc(hidden)]
    fn answer(&self, source: HttpSource<DB>, parameters: P) -> BoxFuture<'static, Draft>;
}

/// The function's shape, its future and its result have separate bounds, so that rustc reports the one that does not fit.
impl<DB, F, P, Kind> EndpointFn<DB, P, Kind> for F
where
    DB: Backend,
    F: Function<DB, P, Future: Send + 'static + Future<Output: Answer<Kind>>> + Send + Sync + 'static,
{
    fn answer(&self, source: HttpSource<DB>, parameters: P) -> BoxFuture<'static, Draft> {
        let delivery = self.start(source, parameters);
        Box::pin(async { delivery.await.respond() })
    }
}

/// The signature that an [`EndpointFn`] must have: it takes the transaction, and then the extractors `P`.
pub trait Function<DB: Backend, P> {
    type Future: Future;

    fn start(&self, source: HttpSource<DB>, parameters: P) -> Self::Future;
}

/// The result of an [`EndpointFn`].
#[diagnostic::on_unimplemented(
    message = "an endpoint cannot answer with this handler's result, a `{Self}`",
    label = "its `Ok` value has to implement `IntoResponse`, and its error has to expose its sources",
    note = "return `anyhow::Result<idem::http::Reply<T>>`, as in `Ok(Reply(StatusCode::CREATED, value))`"
)]
pub trait Answer<Kind> {
    fn respond(self) -> Draft;
}

#[diagnostic::do_not_recommend]
impl<T: IntoResponse, E: AsError<Kind>, Kind> Answer<Kind> for Result<Outcome<T>, E> {
    fn respond(self) -> Draft {
        match self {
            Ok(outcome) => Draft::from_outcome(outcome.map(IntoResponse::into_response)),
            Err(error) => Draft::from_error(error.as_error()),
        }
    }
}

macro_rules! arities {
    ($(($($parameter:ident)*))*) => {$(
        #[diagnostic::do_not_recommend]
        impl<DB, Func, Fut, $($parameter),*> Function<DB, ($($parameter,)*)> for Func
        where
            DB: Backend,
            Func: Fn(HttpSource<DB>, $($parameter),*) -> Fut,
            Fut: Future,
        {
            type Future = Fut;

            #[allow(non_snake_case, reason = "each value has the name of its type")]
            fn start(&self, source: HttpSource<DB>, ($($parameter,)*): ($($parameter,)*)) -> Fut {
                self(source, $($parameter),*)
            }
        }
    )*};
}

arities! { (A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F) (A B C D E F G) (A B C D E F G H) }

/// The extractors of an endpoint, as a tuple.
#[diagnostic::on_unimplemented(
    message = "the parameters `{Self}` of this endpoint cannot be taken from a request",
    label = "each has to be one of axum's extractors, and only the last can read the body",
    note = "write `axum::Json<T>` last, and add `#[derive(serde::Deserialize)]` to the `T` of a `Json`, `Path` or `Query`"
)]
pub trait Extractors<S, Via>: Sized {
    fn take(request: Request, state: &S) -> BoxFuture<'_, Result<Self, Response>>;
}

#[diagnostic::do_not_recommend]
impl<P: FromRequest<S, Via> + 'static, S: Sync, Via: 'static> Extractors<S, Via> for P {
    fn take(request: Request, state: &S) -> BoxFuture<'_, Result<Self, Response>> {
        Box::pin(P::from_request(request, state).map(|taken| taken.map_err(IntoResponse::into_response)))
    }
}

impl<S: 'static> axum::handler::Handler<(), S> for Endpoint<S> {
    type Future = BoxFuture<'static, Response>;

    fn call(self, request: Request, state: S) -> Self::Future {
        (self.0)(request, state)
    }
}

impl<S> Clone for Endpoint<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> fmt::Debug for Endpoint<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").finish_non_exhaustive()
    }
}
