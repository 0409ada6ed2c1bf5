//! Reads a body whole, up to a limit.

use std::error::Error;

use axum::body::{Body, Bytes, HttpBody as _};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};

use crate::problem::Problem;
use crate::response::MAX_RESPONSE_BYTES;

pub(crate) async fn read_request(body: Body, limit: usize) -> Result<Bytes, Problem> {
    let read = read(body, limit).await.map_err(|error| {
        let mut chain = std::iter::successors(Some(&*error as &dyn Error), |&error| error.source());
        // A `LengthLimitError` comes from an outer layer that has a lower limit than ours. Report the body as too
        // large, without naming our own limit.
        if chain.any(<dyn Error>::is::<LengthLimitError>) {
            return Problem::LargeRequest { limit: None };
        }
        Problem::UnreadableRequest
    });
    read?.ok_or(Problem::LargeRequest { limit: Some(limit) })
}

pub(crate) async fn read_response(body: Body) -> Result<Bytes, Problem> {
    let read = read(body, MAX_RESPONSE_BYTES).await;
    read.map_err(|_| Problem::UnreadableResponse)?
        .ok_or(Problem::LargeResponse)
}

/// Collects a body. Returns `None` if it is larger than the limit.
async fn read(body: Body, limit: usize) -> Result<Option<Bytes>, axum::BoxError> {
    if body.size_hint().lower() > limit as u64 {
        return Ok(None);
    }
    match Limited::new(body, limit).collect().await {
        Ok(collected) => Ok(Some(collected.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => Ok(None),
        Err(error) => Err(error),
    }
}
