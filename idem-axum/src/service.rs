//! The tower service behind `IdempotencyLayer`. It reads a request's idempotency key, waits until the request may use a
//! database connection, and claims the key before the endpoint runs.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Bytes;
use axum::extract::Request;
use axum::http::{header, request::Parts};
use axum::response::Response;
use futures_util::future::BoxFuture;
use idem::internal::{Deadline, wait_for_claim};
use idem::{Backend, Claimed, Delivery};
use tokio::sync::OwnedSemaphorePermit;
use tower::{Layer, Service};

use crate::endpoint::{InnerCall, run};
use crate::fingerprint::{self, Meaning};
use crate::layer::IdempotencyLayer;
use crate::nesting::{self, Nesting};
use crate::problem::Problem;
use crate::response::StoredResponse;
use crate::transaction::OpenTransaction;
use crate::{body, detach, key};

/// The service that an [`IdempotencyLayer`] puts around a route.
#[derive(Debug)]
pub struct Idempotency<DB: Backend, S> {
    layer: IdempotencyLayer<DB>,
    inner: S,
}

impl<DB: Backend, S> Layer<S> for IdempotencyLayer<DB> {
    type Service = Idempotency<DB, S>;

    fn layer(&self, inner: S) -> Self::Service {
        let layer = self.clone();
        Idempotency { layer, inner }
    }
}

impl<DB: Backend, S: Clone> Clone for Idempotency<DB, S> {
    fn clone(&self) -> Self {
        self.layer.layer(self.inner.clone())
    }
}

impl<DB: Backend, S> Service<Request> for Idempotency<DB, S>
where
    S: Service<Request, Response = Response, Error = Infallible, Future: Send + 'static> + Clone + Send + 'static,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        if request.method().is_safe() {
            return Box::pin(self.inner.call(request));
        }
        // Move the service that `poll_ready` prepared into the future, and leave a clone, which may not be ready.
        let clone = self.clone();
        let Self { layer, mut inner } = std::mem::replace(self, clone);
        let endpoint: InnerCall = Box::new(move |request| Box::pin(inner.call(request)));
        Box::pin(async move {
            let answer = answer(&layer, request, endpoint).await;
            Ok(answer.unwrap_or_else(|problem| problem.respond(layer.documentation.as_deref())))
        })
    }
}

/// Validates a request's scope, key and size, and then runs it in a transaction.
async fn answer<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    request: Request,
    endpoint: InnerCall,
) -> Result<Response, Problem> {
    let (mut head, body) = request.into_parts();

    // The scope identifies the client, so that one client's key never finds another's response.
    let scope = (layer.scope)(&head).filter(|scope| !scope.is_empty());
    let scope = scope.ok_or(Problem::NoScope)?;
    let key = key::from_headers(&head.headers)?;
    if key.is_none() && layer.is_key_required {
        return Err(Problem::MissingKey);
    }

    let nesting = nesting::enter(layer, &scope, key.as_deref(), &mut head)?;
    let body = body::read_request(body, layer.max_request_bytes).await?;

    // If an outer layer with the same settings already handles this request, just pass it on.
    if nesting == Nesting::Repeated {
        let Ok(response) = endpoint(Request::from_parts(head, body.into())).await;
        return Ok(response);
    }

    if let Some(key) = key {
        return answer_once(layer, scope, key, head, body, endpoint).await;
    }

    // The request has no key, so run it in a plain transaction, which is rolled back if the client hangs up. Finishing
    // it anyway would be unsafe, because the client's retry would apply the writes a second time.
    let _permit = in_time(layer, permit(layer)).await?;
    let open = OpenTransaction::Plain(Box::new(idem::begin(&layer.pool).await?));
    run(layer, open, None, Request::from_parts(head, body.into()), endpoint).await
}

/// Claims the request's key. Runs the endpoint if the claim is new, and otherwise returns the stored response.
async fn answer_once<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    scope: String,
    key: String,
    mut head: Parts,
    body: Bytes,
    endpoint: InnerCall,
) -> Result<Response, Problem> {
    // Compute the digests that recognize a retry which is encoded differently. They are stored with the response.
    let custom = layer.fingerprint.as_ref().map(|custom| custom(&head, &body));
    let meaning = Meaning::new(&head, &body, custom.transpose()?.as_deref());

    // `(scope, key)` is stored in users' databases. Never change its form, or repeats of earlier requests would no
    // longer be recognized.
    let delivery = Delivery::of(layer.consumer, (&scope, &key))
        .fingerprint(fingerprint::exact(&head, &body))
        .comparing(&meaning)
        .in_flight(wait_for_claim::<DB>())
        .replaying();

    // Wait in memory, without a connection, for this key's lock (the turn) and for a permit to use the pool. `turn`
    // returns `None` if another request with this key is already running in this process.
    let entry = layer.running.enter((layer.consumer.to_owned(), scope, key));
    let admitted = async { Some((entry.turn().await?, permit(layer).await)) };
    let (turn, permit) = in_time(layer, admitted).await?.ok_or(Problem::InFlight)?;

    let open = match delivery.claim(&layer.pool).await? {
        Claimed::Fresh(claim) => OpenTransaction::Claim(Box::new(claim)),
        Claimed::Replayed(stored) => {
            let response = stored.decode().ok().and_then(StoredResponse::replay);
            return response.ok_or(Problem::NoStoredResponse);
        }
        // The key was claimed before, but no response was stored with it.
        Claimed::Duplicate | Claimed::Stale => return Err(Problem::NoStoredResponse),
    };

    // The claim is ours. Release the key's lock, and mark this request as running until `entry` is dropped.
    entry.run(turn);

    // Remove `Accept-Encoding`, so that middleware inside this layer does not compress the response. The response is
    // stored and replayed, and a retry may not accept the same encoding.
    head.headers.remove(header::ACCEPT_ENCODING);

    let owned = layer.clone();
    // Hold on to the `Deadline` extension until the work ends. A `Service` that is shutting down waits until every
    // request has dropped it.
    let deadline = head.extensions.get::<Arc<dyn Deadline>>().cloned();
    let work = async move {
        let _held = (entry, permit, deadline);
        run(
            &owned,
            open,
            Some(meaning),
            Request::from_parts(head, body.into()),
            endpoint,
        )
        .await
    };

    // If the client hangs up, let the work finish in a task of its own, so that a retry finds its response.
    detach::on_drop(layer.finish_within, Box::pin(work)).await
}

/// Waits until the pool has room for another transaction.
async fn permit<DB: Backend>(layer: &IdempotencyLayer<DB>) -> Option<OwnedSemaphorePermit> {
    if layer.uses_whole_pool {
        return None;
    }
    layer.running.permit().await
}

/// Waits for as long as the pool would wait for a connection, and then fails as it would.
async fn in_time<DB: Backend, T>(
    layer: &IdempotencyLayer<DB>,
    wait: impl Future<Output = T>,
) -> Result<T, idem::Error> {
    // Wait without a timeout if there is no Tokio runtime. axum can run without one, and Tokio's timer would panic.
    if tokio::runtime::Handle::try_current().is_err() {
        return Ok(wait.await);
    }
    let waited = tokio::time::timeout(layer.pool.options().get_acquire_timeout(), wait).await;
    waited.map_err(|_| idem::Error::Database {
        step: idem::error::Step::Acquire,
        source: sqlx::Error::PoolTimedOut,
    })
}
