//! Decides when a background loop runs next.

#[cfg(feature = "metrics")]
use std::sync::Arc;
use std::time::Duration;

use sqlx::pool::CloseEvent;
use sqlx::{Database, Pool};

use crate::error::Error;
#[cfg(feature = "metrics")]
use crate::telemetry::catalog::{BACKGROUND_FAILURES, BACKGROUND_LOOPS};
#[cfg(feature = "metrics")]
use crate::telemetry::shares::PoolGauges;
use crate::util::backoff::Backoff;
use crate::util::sqlx_internals::sleep;

/// Paces a loop of background work. While it exists, metrics count the loop as running, and the gauges include
/// what was last measured on its pool.
pub(crate) struct Schedule {
    #[cfg_attr(not(feature = "metrics"), allow(dead_code, reason = "it labels metrics"))]
    task: &'static str,
    closing: CloseEvent,
    every: Duration,
    failures: u32,
    #[cfg(feature = "metrics")]
    _gauges: Arc<PoolGauges>,
}

impl Schedule {
    pub(crate) fn start<DB: Database>(task: &'static str, pool: &Pool<DB>, every: Duration) -> Self {
        #[cfg(feature = "metrics")]
        BACKGROUND_LOOPS.series(&[task]).gauge().increment(1);
        Self {
            task,
            closing: pool.close_event(),
            every,
            failures: 0,
            #[cfg(feature = "metrics")]
            _gauges: PoolGauges::of(pool),
        }
    }

    /// Waits for the next run, or fails as soon as the pool is closed. A run that failed is repeated sooner, at growing
    /// intervals: whatever the cause, it may be fixed while the program runs.
    pub(crate) async fn next<T, E>(&mut self, last: Result<T, E>) -> Result<(), Error> {
        let mut pause = self.every;
        if last.is_ok() {
            self.failures = 0;
        } else {
            #[cfg(feature = "metrics")]
            BACKGROUND_FAILURES.series(&[self.task]).counter().increment(1);
            pause = Backoff::new(Duration::from_secs(1), self.every).delay(self.failures);
            self.failures = self.failures.saturating_add(1);
        }
        self.closing.do_until(sleep(pause)).await.map_err(Error::at_begin)
    }

    /// Like [`next`](Self::next) after a successful run, but waits for `rest` instead of the usual interval.
    pub(crate) async fn next_after(&mut self, rest: impl Future<Output = ()>) -> Result<(), Error> {
        self.failures = 0;
        self.closing.do_until(rest).await.map_err(Error::at_begin)
    }
}

#[cfg(feature = "metrics")]
impl Drop for Schedule {
    fn drop(&mut self) {
        BACKGROUND_LOOPS.series(&[self.task]).gauge().decrement(1);
    }
}
