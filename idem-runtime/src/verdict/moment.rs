//! A point in time whose age is never underestimated.

use std::time::{Duration, Instant, SystemTime};

/// A point in time by two clocks, because the monotonic one stops while the machine sleeps and the wall clock can be
/// set back. `elapsed` takes the longer of the two readings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment(pub(crate) Instant, SystemTime);

impl Moment {
    pub(crate) fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}
