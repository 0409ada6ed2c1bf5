//! The exponential backoff that all of idem's retries use, and the pauses of work that is repeated.

use std::time::Duration;

use crate::util::sqlx_internals::sleep;

/// A delay that doubles with each failure, up to a limit.
#[derive(Debug, Clone, Copy)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
}

impl Backoff {
    /// Creates a backoff that starts at `first`, and never exceeds `longest`.
    #[must_use]
    pub const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// Returns the next delay, given the number of `earlier` delays.
    #[must_use]
    pub fn delay(self, earlier: u32) -> Duration {
        self.first
            .saturating_mul(2_u32.saturating_pow(earlier))
            .min(self.longest)
    }

    /// Returns a random time between half and all of the [`delay`](Self::delay), so that workers which collided once do
    /// not collide again.
    #[must_use]
    pub fn jittered(self, earlier: u32) -> Duration {
        let delay = self.delay(earlier);
        delay.saturating_sub((delay / 2).mul_f64(fastrand::f64()))
    }
}

/// Counts the retries that a transaction has left, and waits before each of them.
#[derive(Debug)]
pub(crate) struct Retries {
    left: u32,
    waited: u32,
}

impl Retries {
    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

    pub(crate) fn new(left: u32) -> Self {
        Self { left, waited: 0 }
    }

    pub(crate) fn is_left(&self) -> bool {
        self.left > 0
    }

    /// Uses up one retry, and sleeps for its backoff.
    pub(crate) async fn wait(&mut self) {
        let delay = Self::BACKOFF.jittered(self.waited);
        self.left = self.left.saturating_sub(1);
        self.waited = self.waited.saturating_add(1);
        sleep(delay).await;
    }
}

/// A loop that has had no work for this long polls less often, and through the poll that all idle loops share.
pub const IDLE_AFTER: Duration = Duration::from_secs(10);

/// Returns how long to wait between two polls for rows that other processes wrote, after `idle` without work.
#[must_use]
pub fn poll_interval(idle: Duration) -> Duration {
    Duration::from_millis(if idle < IDLE_AFTER { 250 } else { 1000 })
}

/// Chooses the pauses of repeated work, so that it takes a fixed share of the time.
#[derive(Debug, Clone, Copy)]
pub struct Pacing {
    factor: u32,
    longest: Duration,
    last_took: Duration,
}

impl Pacing {
    /// Each pause is `factor` times the work's duration, and at most `longest`.
    #[must_use]
    pub const fn new(factor: u32, longest: Duration) -> Self {
        Self {
            factor,
            longest,
            last_took: Duration::ZERO,
        }
    }

    /// Returns the pause after a run that took this long. The faster of the last two runs counts, because one slow run may
    /// only have waited for a connection or a lock.
    pub fn pause_after(&mut self, took: Duration) -> Duration {
        let usual = took.min(std::mem::replace(&mut self.last_took, took));
        usual.saturating_mul(self.factor).min(self.longest)
    }

    /// How long the last run took.
    #[must_use]
    pub fn last_took(&self) -> Duration {
        self.last_took
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_run_does_not_lengthen_a_pause_and_several_only_up_to_its_limit() {
        let mut pacing = Pacing::new(50, Duration::from_secs(5));
        let pauses =
            [10, 10, 20_000, 10, 20_000, 20_000, 10].map(|took| pacing.pause_after(Duration::from_millis(took)));
        assert_eq!(
            pauses.map(|pause| pause.as_millis()),
            [0, 500, 500, 500, 500, 5000, 500]
        );
    }
}
