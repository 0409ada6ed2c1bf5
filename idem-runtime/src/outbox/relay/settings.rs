use std::collections::BTreeSet;
use std::error::Error;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::outbox::publisher::PublishError;
use crate::outbox::trace;

/// How long an event may wait, unless [`Relay::max_age`](crate::outbox::Relay::max_age) says otherwise: three days.
pub const DEFAULT_MAX_AGE: Duration = Duration::from_hours(72);

type Complain = Box<dyn Fn(&(dyn Error + 'static)) + Send + Sync>;

/// The relay's methods describe them.
pub(super) struct Settings {
    pub(super) attempts: u32,
    pub(super) backoff: (Duration, Duration),
    pub(super) going_on: BTreeSet<String>,
    pub(super) max_age: Duration,
    pub(super) keep_sent: Option<Duration>,
    pub(super) cloud_events: Option<String>,
    pub(super) concurrency: usize,
    pub(super) timeout: Duration,
    pub(super) every: Duration,
    pub(super) notifications: bool,
    pub(super) lease: Duration,
    pub(super) complain: Complain,
    outage_reported: Mutex<Option<Instant>>,
}

impl Settings {
    pub(super) fn new() -> Self {
        Self {
            attempts: 10,
            backoff: (Duration::from_secs(1), Duration::from_mins(5)),
            going_on: BTreeSet::new(),
            max_age: DEFAULT_MAX_AGE,
            keep_sent: None,
            cloud_events: None,
            concurrency: 256,
            timeout: Duration::from_secs(30),
            every: Duration::from_millis(250),
            notifications: true,
            lease: Duration::from_secs(15),
            complain: Box::new(|_| {}),
            outage_reported: Mutex::new(None),
        }
    }

    /// The pause after this many refusals.
    pub(super) fn pause(&self, attempts: u32) -> Duration {
        let (first, longest) = self.backoff;
        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        first.saturating_mul(factor).min(longest)
    }

    pub(super) fn report(&self, error: &(dyn Error + 'static)) {
        trace::relay_failed(error);
        (self.complain)(error);
    }

    /// Every event in flight meets the same outage.
    pub(super) fn report_outage(&self, error: &PublishError) {
        let mut reported = self.outage_reported.lock().unwrap_or_else(PoisonError::into_inner);
        if reported.is_none_or(|at| at.elapsed() >= Duration::from_secs(1)) {
            *reported = Some(Instant::now());
            drop(reported);
            self.report(error);
        }
    }
}

/// A duration for SQL, where adding it to a time must not overflow.
pub(super) fn millis(duration: Duration) -> u128 {
    duration.as_millis().min(1 << 50)
}
