//! The deadline at which a stopping consumer cancels its running deliveries. It is on tokio's clock, which tests can
//! advance.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// When a stopping consumer cancels its deliveries, or `None` while it is not stopping. Deliveries read this, so that
/// they start no call to an external API that would be cut off.
#[derive(Default)]
pub(crate) struct Deadline(Mutex<Option<Instant>>);

impl Deadline {
    pub(crate) fn get(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set(&self, deadline: Option<Instant>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = deadline;
    }
}

impl idem::failures::Deadline for Deadline {
    fn time_left(&self) -> Option<Duration> {
        Some(self.get()?.saturating_duration_since(Instant::now()))
    }
}
