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
use crate::response::{Json, StoredResponse};
use crate::transaction::{Intent, OpenTransaction, Slot};

/// Calls the service that the layer wraps, which ends in the application's axum handler.
pub(crate) type InnerCall = Box<dyn FnOnce(Request) -> BoxFuture<'static, Result<Response, Infallible>> + Send>;

/// Runs the endpoint, and commits or rolls back its transaction. `meaning` holds the request's digests, which are
/// stored with the response. It is `None` for a request without an `Idempotency-Key`, whose response is not stored.
pub(crate) async fn run<DB: Backend>(
    layer: &IdempotencyLayer<DB>,
    open: OpenTransaction<DB>,
    meaning: Option<Meaning>,
    mut request: Request,
    endpoint: InnerCall,
) -> Result<Response, Problem> {
    let started = Instant::now();

    // Lend the transaction to the endpoint's extractor, through the request's extensions.
    let slot = Slot::lend(open, request.extensions_mut());

    // Call the endpoint, and return its response together with a copy to store, if one is needed.
    let responding = async {
        let Ok(response) = endpoint(request).await;
        let Some(meaning) = meaning else {
            return Ok((response, None));
        };
        // A 5xx, 408 or 429 asks the client to try again, so it is never stored.
        if invites_retry(response.status()) {
            return Ok((response, None));
        }
        let (head, body) = response.into_parts();
        let body = body::read_response(body).await?;
        let stored = StoredResponse::new(&head, &body, meaning).ok_or(Problem::LargeResponse)?;
        Ok((Response::from_parts(head, body.into()), Some(stored)))
    };

    let responded = AssertUnwindSafe(responding).catch_unwind().await;

    // Take the transaction back. `loan.intent` says whether the endpoint called `keep` or `discard`, and `commits`
    // decides from that and the status.
    let loan = slot.take()?;
    match responded.unwrap_or(Err(Problem::Panic)) {
        Ok((response, stored)) if commits(response.status(), loan.intent) => {
            let committed = match loan.open {
                OpenTransaction::Claim(claim) => claim.commit_with(&Json(stored)).await,
                OpenTransaction::Plain(outer) => outer.commit().await,
            };

            // A 4xx may be sent without being stored, unless the endpoint called `keep` to have its writes committed.
            let may_be_lost = response.status().is_client_error() && loan.intent != Intent::Keep;
            match committed {
                Ok(()) => Ok(response),
                // The endpoint turned a failed statement, such as a unique violation, into a 4xx. Send that response
                // although PostgreSQL cannot store it in the aborted transaction: nothing was applied, so it is true.
                Err(idem::Error::Aborted(_) | idem::Error::OuterTransaction(_)) if may_be_lost => Ok(response),
                Err(error) => Err(error.into()),
            }
        }
        other => {
            // Finish the rollback before responding. Otherwise an immediate retry could find the key still locked by
            // this transaction, and be refused as a concurrent request.
            loan.open.roll_back().await?;

            // If the endpoint failed because it waited for the pool's only connection, say so in place of its response.
            explain_starvation(layer, started, other.map(|(response, _)| response))
        }
    }
}

/// Decides from the response's status and the endpoint's intent whether the transaction is committed.
fn commits(status: StatusCode, intent: Intent) -> bool {
    // Treat a 307 or 308 like a 4xx, which rolls back by default. The client will send the same key to another path, so
    // the key has to stay unused. This does not apply if the endpoint extracted the transaction, and so may have
    // written to it.
    let is_forwarded = matches!(status, StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    let is_refused = status.is_client_error() || is_forwarded && intent == Intent::NotTaken;
    let is_wanted = match intent {
        Intent::Discard => false,
        Intent::Keep => true,
        Intent::NotTaken | Intent::ByStatus => !is_refused,
    };
    is_wanted && !invites_retry(status)
}

/// Whether a status asks the client to repeat the request, which would be useless if the response were stored. A
/// timeout around the endpoint answers 408, and may have cut it off between two writes.
pub(crate) fn invites_retry(status: StatusCode) -> bool {
    status.is_server_error() || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Replaces an endpoint's failure with a hint if the endpoint probably waited for the pool's only connection, which its
/// own transaction holds.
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
