//! Reads the bodies of requests that are not verified yet, within a deadline and a budget of memory.

use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::BodyExt as _;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::inbox::webhook::outcome::{Outcome, Refusal};

/// How long a sender may take to send the body.
const UPLOAD: Duration = Duration::from_secs(30);
/// The first bytes of each body do not count towards the budget, so that an attacker who uses the budget up cannot keep
/// ordinary, small webhooks out. The connection's own buffers are as large.
const FREE_BYTES: usize = 64 << 10;
const LEAST_BUDGET: usize = 64 << 20;
const KIB: usize = 1024;

/// The memory that one route's bodies may take together until they are stored, in KiB.
pub(super) struct BodyBudget(Semaphore);

/// A body, and its share of the budget.
pub(super) struct Upload<'a> {
    pub(super) bytes: Bytes,
    _share: Option<SemaphorePermit<'a>>,
}

impl BodyBudget {
    pub(super) fn new(max_bytes: usize) -> Self {
        let bytes = max_bytes.saturating_mul(4).max(LEAST_BUDGET);
        Self(Semaphore::new(bytes / KIB))
    }

    pub(super) async fn read(&self, body: Body, limit: usize) -> Result<Upload<'_>, Refusal> {
        let read = timeout(UPLOAD, self.read_frames(body, limit)).await;
        read.unwrap_or_else(|_| Err(incomplete()))
    }

    /// Reads the body, and charges the budget as the bytes arrive. Charging by `Content-Length` would let an attacker
    /// use the budget up without sending anything.
    async fn read_frames(&self, mut body: Body, limit: usize) -> Result<Upload<'_>, Refusal> {
        let mut bytes = Vec::new();
        let mut share: Option<SemaphorePermit<'_>> = None;
        while let Some(frame) = body.frame().await {
            // Skip a frame without data, such as trailers.
            let Ok(chunk) = frame.map_err(|_| incomplete())?.into_data() else {
                continue;
            };
            let length = bytes.len() + chunk.len();
            if length > limit {
                return Err(too_large(limit));
            }

            // The budget has one permit for each KiB. The first `FREE_BYTES` cost none, so small bodies always get
            // through. `take` refuses the request if the budget is used up.
            let needed = length.saturating_sub(FREE_BYTES).div_ceil(KIB);
            let held = share.as_ref().map_or(0, SemaphorePermit::num_permits);
            if needed > held {
                let more = self.take(needed - held)?;
                match &mut share {
                    Some(share) => share.merge(more),
                    None => share = Some(more),
                }
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(Upload {
            bytes: bytes.into(),
            _share: share,
        })
    }

    /// Takes this many KiB from the budget, or refuses the request. It does not wait, because uploads that each hold a
    /// part of the budget could deadlock.
    fn take(&self, kib: usize) -> Result<SemaphorePermit<'_>, Refusal> {
        let taken = self.0.try_acquire_many(kib.try_into().unwrap_or(u32::MAX));
        taken.map_err(|_| Refusal::new(Outcome::Busy, "too many large requests are being read"))
    }
}

pub(super) fn too_large(limit: usize) -> Refusal {
    Refusal::new(Outcome::TooLarge, format!("the body is over {limit} bytes"))
}

fn incomplete() -> Refusal {
    Refusal::new(Outcome::Incomplete, "the body is incomplete")
}
