//! The path of one request: its key, its claim, the endpoint, and the commit with the response.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::{OriginalUri, Request};
use axum::http::{StatusCode, request::Parts, response, uri::PathAndQuery};
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use idem::{Backend, Claimed, Delivery, InFlight};
use sha2::{Digest as _, Sha256};
use tower::{Layer, Service};

use crate::key;
use crate::layer::IdempotencyLayer;
use crate::problem::Problem;
use crate::response::{MAX_RESPONSE_BYTES, Stored};
use crate::running::ScopedKey;
use crate::transaction::{Open, Slot};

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
        // Only the service that was polled is ready, so the clone stays behind.
        let clone = self.clone();
        let Self { layer, mut inner } = std::mem::replace(self, clone);
        let endpoint: Endpoint = Box::new(move |request| Box::pin(inner.call(request)));
        Box::pin(async move {
            let answer = answer(&layer, request, endpoint).await;
            Ok(answer.unwrap_or_else(|problem| problem.respond(layer.documentation.as_deref())))
        })
    }
}

type Endpoint = Box<dyn FnOnce(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Send>;

/// If the client hangs up, this future is dropped, and the transaction is rolled back with it.
async fn answer<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    request: Request,
    endpoint: Endpoint,
) -> Result<Response, Problem> {
    let (head, body) = request.into_parts();
    let scope = (layer.scope)(&head).filter(|scope| !scope.is_empty());
    let scope = scope.ok_or(Problem::NoScope)?;
    let key = key::of(&head.headers)?;
    if key.is_none() && layer.is_key_required {
        return Err(Problem::MissingKey);
    }
    let limit = layer.max_request_bytes;
    let body = read(body, limit, Problem::LargeRequest { limit }, Problem::UnreadableRequest).await?;
    let Some(key) = key else {
        let open = Open::Plain(Box::new(idem::begin(&layer.pool).await?));
        return run(open, head, body, endpoint).await;
    };

    let key = (scope, key);
    let entry = layer.running.enter(&key);
    let turn = entry.turn().await.ok_or(Problem::InFlight)?;
    let delivery = delivery(layer, &key, &head, &body);
    match delivery.claim(&layer.pool).await? {
        Claimed::Fresh(claim) => {
            entry.run(turn);
            run(Open::Claim(Box::new(claim)), head, body, endpoint).await
        }
        Claimed::Replayed(stored) => {
            let response = stored.decode().ok().and_then(Stored::replay);
            response.ok_or(Problem::NoStoredResponse)
        }
        Claimed::Duplicate | Claimed::Stale => Err(Problem::NoStoredResponse),
    }
}

/// The key and the fingerprint are stored, so their forms must never change.
fn delivery<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    key: &ScopedKey,
    head: &Parts,
    body: &[u8],
) -> Delivery<'static> {
    // A nested router removes its prefix from the request's own URI.
    let uri = head.extensions.get().map_or(&head.uri, |OriginalUri(uri)| uri);
    let target = uri.path_and_query().map_or("", PathAndQuery::as_str);
    // SQLite has one writer at a time, so a request that did not wait would be refused because of any other key.
    let in_flight = if DB::NAME == "SQLite" {
        InFlight::Wait
    } else {
        InFlight::Fail
    };
    Delivery::of(layer.consumer, key)
        .fingerprint((head.method.as_str(), target, Sha256::digest(body).as_slice()))
        .in_flight(in_flight)
        .replaying()
}

/// Runs the endpoint, and ends its transaction.
async fn run<DB: Backend>(
    open: Open<DB>,
    mut head: Parts,
    body: Bytes,
    endpoint: Endpoint,
) -> Result<Response, Problem> {
    let is_stored = matches!(open, Open::Claim(_));
    let slot = Slot::lend(open, &mut head.extensions);
    let responding = async {
        let Ok(response) = endpoint(Request::from_parts(head, body.into())).await;
        let (head, body) = response.into_parts();
        if !is_stored || invites_retry(head.status) {
            return Ok((head, body, None));
        }
        let body = read(
            body,
            MAX_RESPONSE_BYTES,
            Problem::LargeResponse,
            Problem::UnreadableResponse,
        )
        .await?;
        let stored = Stored::of(&head, &body);
        Ok((head, body.into(), Some(stored)))
    };
    let responded = AssertUnwindSafe(responding).catch_unwind().await;
    let lent = slot.take()?;
    match responded.unwrap_or(Err(Problem::Panic)) {
        Ok((head, body, stored)) if !lent.is_discarded && !invites_retry(head.status) => {
            commit(lent.open, &head, stored).await?;
            Ok(Response::from_parts(head, body))
        }
        other => {
            // Wait for the rollback, or an immediate retry would find the claim in flight.
            lent.open.roll_back().await;
            other.map(|(head, body, _)| Response::from_parts(head, body))
        }
    }
}

/// Whether a status asks the client to repeat the request, which would be useless if the response were stored. A
/// timeout around the endpoint answers 408, and may have cut it off between two writes.
fn invites_retry(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

async fn commit<DB: Backend>(open: Open<DB>, head: &response::Parts, stored: Option<Stored>) -> Result<(), Problem> {
    let committed = match open {
        Open::Claim(claim) => claim.commit_with(&stored).await,
        Open::Plain(outer) => outer.commit().await,
    };
    match committed {
        // The endpoint has turned a failed statement, such as a unique violation, into a refusal. PostgreSQL can store
        // nothing after that, but nothing was applied either, so the refusal is true.
        Err(idem::Error::Aborted(_) | idem::Error::OuterTransaction(_)) if head.status.is_client_error() => Ok(()),
        other => Ok(other?),
    }
}

async fn read(body: Body, limit: usize, too_large: Problem, unreadable: Problem) -> Result<Bytes, Problem> {
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large);
    }
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large),
        Err(_) => Err(unreadable),
    }
}
