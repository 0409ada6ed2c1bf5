//! The handle that pauses and resumes a consumer, and reports its health.

use std::fmt;
use std::sync::Arc;

use crate::health::status::{Health, Status};

/// Pauses and resumes a consumer, and reports its health. Get one from [`Consumer::control`](crate::Consumer::control).
#[derive(Clone)]
pub struct Control(pub(crate) Arc<Status>);

impl Control {
    /// Finishes the running deliveries, and disconnects. The other messages go back to the broker, where other
    /// processes can get them. The pause is complete once [`Health::is_connected`] is false.
    ///
    /// This pauses only this process, and the pause ends when the process exits. The console and `idem pause` pause all
    /// replicas of a service.
    pub fn pause(&self) {
        self.0.paused.send_modify(|paused| paused.here = true);
    }

    /// Connects again after a [`pause`](Self::pause), unless an operator has paused all replicas.
    pub fn resume(&self) {
        self.0.paused.send_modify(|paused| paused.here = false);
    }

    /// Returns the consumer's current health. This does not wait for a server or the loop, so it works even if they
    /// hang.
    #[must_use]
    pub fn health(&self) -> Health {
        self.0.health()
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Control").field(&self.health()).finish()
    }
}
