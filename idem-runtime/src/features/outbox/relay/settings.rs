//! The settings of a relay, their defaults, and the limits that follow from them.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::features::background::lease::LeaseCheck;
use crate::features::outbox::connection::DEADLINE;
use crate::features::outbox::publisher::PublishError;
use crate::features::outbox::telemetry;
use crate::util::backoff::{Backoff, poll_interval};

/// How long an event may wait, unless [`Relay::max_age`](crate::outbox::Relay::max_age) says otherwise: three days.
pub const DEFAULT_MAX_AGE: Duration = Duration::from_hours(72);

/// The most events in memory. Each event counts as at least `max_bytes / WINDOW` bytes.
pub(super) const WINDOW: usize = 4096;

/// While the broker is unavailable, an event keeps its slot for a call and retries for this long. It is then postponed,
/// because the broker may be available for other keys.
pub(super) const STAY: Duration = Duration::from_secs(5);

type Complain = Box<dyn Fn(&(dyn Error + 'static)) + Send + Sync>;

/// The settings of a relay. The methods of [`Relay`](crate::outbox::Relay) describe each one.
pub(super) struct Settings {
    pub(super) attempts: u32,
    pub(super) backoff: Backoff,
    pub(super) going_on: BTreeSet<String>,
    pub(super) max_age: Duration,
    pub(super) keep_sent: Option<Duration>,
    pub(super) cloud_events: Option<String>,
    pub(super) concurrency: usize,
    pub(super) max_bytes: usize,
    pub(super) timeout: Duration,
    pub(super) database_timeout: Duration,
    pub(super) grace: Duration,
    pub(super) stall_after: Duration,
    pub(super) every: Option<Duration>,
    pub(super) notifications: bool,
    pub(super) lease: Duration,
    pub(super) complain: Complain,
    pub(super) lease_check: OnceLock<LeaseCheck>,
    outage_reported: Mutex<Option<Instant>>,
}

impl Settings {
    pub(super) fn new() -> Self {
        Self {
            attempts: 10,
            backoff: Backoff::new(Duration::from_secs(1), Duration::from_mins(5)),
            going_on: BTreeSet::new(),
            max_age: DEFAULT_MAX_AGE,
            keep_sent: None,
            cloud_events: None,
            concurrency: 256,
            max_bytes: 64 << 20,
            timeout: Duration::from_secs(30),
            database_timeout: DEADLINE,
            grace: Duration::from_secs(10),
            stall_after: Duration::from_secs(30),
            every: None,
            notifications: true,
            lease: Duration::from_secs(15),
            complain: Box::new(|_| {}),
            lease_check: OnceLock::new(),
            outage_reported: Mutex::new(None),
        }
    }

    /// The pause between two searches of a relay that has found nothing for this long.
    pub(super) fn poll_interval(&self, idle: Duration) -> Duration {
        self.every.unwrap_or_else(|| poll_interval(idle))
    }

    /// How long a topic may fail before its events give way to others.
    pub(super) fn outage_timeout(&self) -> Duration {
        self.timeout.min(STAY)
    }

    /// How long a topic's outage is remembered after its latest failure: until any call that began then has timed out.
    pub(super) fn outage_memory(&self) -> Duration {
        self.timeout.min(Duration::from_mins(5)) + STAY
    }

    pub(super) fn report(&self, error: &(dyn Error + 'static)) {
        telemetry::relay_failed(error);
        (self.complain)(error);
    }

    /// Reports that the broker is unavailable, but at most once a second, because every event in flight meets the same
    /// outage.
    pub(super) fn report_outage(&self, error: &PublishError) {
        let mut reported = self.outage_reported.lock();
        if reported.is_none_or(|at| at.elapsed() >= Duration::from_secs(1)) {
            *reported = Some(Instant::now());
            drop(reported);
            self.report(error);
        }
    }
}
