//! Lets a request finish after its client has gone.

use std::time::Duration;

use axum::response::Response;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tracing::{Instrument as _, Span};

use crate::problem::Problem;

type Work = BoxFuture<'static, Result<Response, Problem>>;

/// Runs the work in the caller's task, where it sees the task-local values of outer middleware. If the caller drops
/// this future, the work moves to a task of its own for at most `limit`.
pub(crate) async fn on_drop(limit: Duration, work: Work) -> Result<Response, Problem> {
    let mut unfinished = SpawnOnDrop {
        work: None,
        limit,
        span: Span::current(),
    };
    let answer = unfinished.work.insert(work).await;
    unfinished.work = None;
    answer
}

/// A guard that spawns the request's work if it is dropped before the work is complete.
struct SpawnOnDrop {
    work: Option<Work>,
    limit: Duration,
    span: Span,
}

impl Drop for SpawnOnDrop {
    fn drop(&mut self) {
        let limit = self.limit;
        if let Some(work) = self.work.take()
            && !limit.is_zero()
            && !std::thread::panicking()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(finish(limit, work).instrument(self.span.clone()));
        }
    }
}

/// Finishes a request whose client disconnected. Logs a failure, because no middleware sees this response.
async fn finish(limit: Duration, work: Work) {
    match tokio::time::timeout(limit, work).await {
        Ok(Ok(response)) if !response.status().is_server_error() => {}
        Ok(answer) => {
            let answer = answer.map(|response| response.status());
            tracing::warn!(?answer, "a request failed after its client had gone");
        }
        Err(_) => tracing::warn!(
            ?limit,
            "a request was cancelled because it ran too long after its client had gone; speed the endpoint up, or raise `finish_within`"
        ),
    }
}
