//! What the deliveries of one session share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// A delivery's handle to its session with the broker, through which it can end that session.
pub(crate) struct SessionLink {
    cancelled: CancellationToken,
    failures: mpsc::UnboundedSender<Error>,
    /// The oldest [generation](super::replicas::Replicas::generation) of routes by which a message has been settled.
    oldest_generation: AtomicU64,
}

impl SessionLink {
    pub(crate) fn new(cancelled: CancellationToken, failures: mpsc::UnboundedSender<Error>) -> Self {
        Self {
            cancelled,
            failures,
            oldest_generation: AtomicU64::new(u64::MAX),
        }
    }

    /// Ends the session, so that the broker delivers its messages again. None of them starts any more.
    pub(crate) fn end(&self, error: Error) {
        self.failures.send(error).ok();
        self.cancelled.cancel();
    }

    /// Notes that a message is being settled by the routes of this generation, or of a later one.
    pub(super) fn note_generation(&self, generation: u64) {
        self.oldest_generation.fetch_min(generation, Relaxed);
    }

    /// Whether this session may have settled a message before the routes of this generation were known.
    pub(super) fn has_settled_before(&self, generation: u64) -> bool {
        self.oldest_generation.load(Relaxed) < generation
    }
}
