//! Runs an endpoint in its transaction, and decides from its response whether to commit.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::time::Instant;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::Backend;

use crate::body;
use crate::fingerprint::Meaning;
use crate::layer::IdempotencyLayer;
use crate::problem::Problem;
use crate::response::{Json, Stored};
use crate::transaction::{Intent, Open, Slot};

pub(crate) type Endpoint = Box<dyn FnOnce(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Send>;

/// Runs the endpoint, and ends its transaction. A request without a key has no `meaning`, and nothing is stored for it.
pub(crate) async fn run<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    open: Open<DB>,
    meaning: Option<Meaning>,
    mut request: Request,
    endpoint: Endpoint,
) -> Result<Response, Problem> {
    let started = Instant::now();
    let slot = Slot::lend(open, request.extensions_mut());
    let responding = async {
        let Ok(response) = endpoint(request).await;
        let Some(meaning) = meaning.filter(|_| !invites_retry(response.status())) else {
            return Ok((response, None));
        };
        let (head, body) = response.into_parts();
        let body = body::of_response(body).await?;
        let stored = Stored::of(&head, &body, meaning).ok_or(Problem::LargeResponse)?;
        Ok((Response::from_parts(head, body.into()), Some(stored)))
    };
    let responded = AssertUnwindSafe(responding).catch_unwind().await;
    let lent = slot.take()?;
    match responded.unwrap_or(Err(Problem::Panic)) {
        Ok((response, stored)) if commits(layer, response.status(), lent.intent) => {
            let committed = match lent.open {
                Open::Claim(claim) => claim.commit_with(&Json(stored)).await,
                Open::Plain(outer) => outer.commit().await,
            };
            let may_be_lost = response.status().is_client_error() && lent.intent != Intent::Keep;
            match committed {
                Ok(()) => Ok(response),
                // The endpoint has turned a failed statement, such as a unique violation, into a refusal. PostgreSQL
                // can store nothing after that, but nothing was applied either, so the refusal is true.
                Err(idem::Error::Aborted(_) | idem::Error::OuterTransaction(_)) if may_be_lost => Ok(response),
                Err(error) => Err(error.into()),
            }
        }
        other => {
            // Wait for the rollback, or an immediate retry would find the claim in flight.
            lent.open.roll_back().await;
            explain_starvation(layer, started, other.map(|(response, _)| response))
        }
    }
}

fn commits<DB: Backend>(layer: &IdempotencyLayer<DB>, status: StatusCode, intent: Intent) -> bool {
    // The client follows these two by sending the same key to another path.
    let is_forwarded = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    let is_refused = status.is_client_error() || is_forwarded && intent == Intent::NotTaken;
    let is_wanted = match intent {
        Intent::Discard => false,
        Intent::Keep => true,
        Intent::NotTaken | Intent::ByStatus => !(layer.is_atomic && is_refused),
    };
    is_wanted && !invites_retry(status)
}

/// Whether a status asks the client to repeat the request, which would be useless if the response were stored. A
/// timeout around the endpoint answers 408, and may have cut it off between two writes.
pub(crate) fn invites_retry(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Names the likely cause if an endpoint has failed after waiting as long as a pool of one connection lets it wait.
fn explain_starvation<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    started: Instant,
    answer: Result<Response, Problem>,
) -> Result<Response, Problem> {
    let has_failed = match &answer {
        Ok(response) => response.status().is_server_error(),
        Err(problem) => matches!(problem, Problem::Panic),
    };
    let pool = layer.pool.options();
    if has_failed && pool.get_max_connections() == 1 && started.elapsed() >= pool.get_acquire_timeout() {
        return Err(Problem::OnlyConnection);
    }
    answer
}
