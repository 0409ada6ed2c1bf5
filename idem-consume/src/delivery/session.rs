//! The state that all deliveries from one connection to the broker share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::Error;

/// A delivery's handle to the broker connection that its message came from. The delivery can end that connection
/// through it.
pub(crate) struct SessionLink {
    cancelled: CancellationToken,
    failures: mpsc::UnboundedSender<Error>,
    /// The oldest [generation](super::replicas::Replicas::generation) of the replicas' routes that was in force when a
    /// message of this connection was acknowledged. The generation rises whenever those routes change.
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

    /// Ends the broker connection, so that the broker redelivers its unacknowledged messages. Those that have not
    /// started in this process no longer start.
    pub(crate) fn end(&self, error: Error) {
        self.failures.send(error).ok();
        self.cancelled.cancel();
    }

    /// Records that a message is about to be acknowledged, based on the replicas' routes of this generation or a later
    /// one.
    pub(super) fn note_generation(&self, generation: u64) {
        self.oldest_generation.fetch_min(generation, Relaxed);
    }

    /// Whether this connection may have acknowledged a message before the process knew the routes of this generation.
    pub(super) fn has_settled_before(&self, generation: u64) -> bool {
        self.oldest_generation.load(Relaxed) < generation
    }
}
