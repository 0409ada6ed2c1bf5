//! What a running consumer tells the rest of the program, and is told by it.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::error::{Error, describe};

/// Pauses and resumes a consumer, and reports its health. Get one from [`Consumer::control`](crate::Consumer::control).
#[derive(Clone)]
pub struct Control(pub(crate) Arc<Status>);

impl Control {
    /// Finishes the running deliveries, and disconnects. The other messages go back to the broker, where other
    /// processes can get them. It has happened once [`Health::is_connected`] is false.
    pub fn pause(&self) {
        self.0.paused.send_replace(true);
    }

    /// Connects again after a pause.
    pub fn resume(&self) {
        self.0.paused.send_replace(false);
    }

    /// How the consumer is doing.
    #[must_use]
    pub fn health(&self) -> Health {
        let status = &self.0;
        Health {
            is_connected: status.connected.value.load(Relaxed) == 1,
            is_paused: *status.paused.borrow(),
            unsettled: status.unsettled.value.load(Relaxed),
            held: status.held.value.load(Relaxed),
            lost_acknowledgements: status.lost.load(Relaxed),
            last_error: status.last_error.lock().unwrap_or_else(PoisonError::into_inner).clone(),
        }
    }
}

impl fmt::Debug for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Control").field(&self.health()).finish()
    }
}

/// A consumer's state at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Whether it has a connection to the broker.
    pub is_connected: bool,
    /// Whether it has been told to pause.
    pub is_paused: bool,
    /// How many messages are running, or waiting for their turn or their next attempt.
    pub unsettled: usize,
    /// How many of these wait for an outage to end, or for their dead letter to be stored.
    pub held: usize,
    /// How many acknowledgements are known not to have reached the broker. Their messages return as duplicates.
    pub lost_acknowledgements: usize,
    /// The loop's last error, which it may have got over since.
    pub last_error: Option<String>,
}

impl Health {
    /// Whether it is connected or paused, and holds nothing. Use this for readiness and alerts, not for liveness: a
    /// restart ends no outage.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        (self.is_connected || self.is_paused) && self.held == 0
    }
}

pub(crate) struct Status {
    pub(crate) consumer: String,
    pub(crate) paused: watch::Sender<bool>,
    pub(crate) unsettled: Gauge,
    pub(crate) held: Gauge,
    connected: Gauge,
    lost: AtomicUsize,
    last_error: Mutex<Option<String>>,
    #[cfg(feature = "metrics")]
    losses: metrics::Counter,
    #[cfg(feature = "metrics")]
    errors: metrics::Counter,
}

impl Status {
    /// A test compares the metrics with the guide's table and the dashboard.
    pub(crate) fn new(consumer: String) -> Self {
        let gauge = |name, meaning| Gauge::new(name, meaning, &consumer);
        #[cfg(feature = "metrics")]
        let counter = |name: &'static str, meaning: &'static str| {
            metrics::describe_counter!(name, metrics::Unit::Count, meaning);
            metrics::counter!(name, "consumer" => consumer.clone())
        };
        Self {
            paused: watch::Sender::new(false),
            unsettled: gauge("idem.consumer.unsettled", "Messages that run, or wait in the process."),
            held: gauge(
                "idem.consumer.held",
                "Messages that wait for an outage to end, or for their letter to be stored.",
            ),
            connected: gauge(
                "idem.consumer.connected",
                "1 while the loop has a connection to its broker.",
            ),
            lost: AtomicUsize::new(0),
            last_error: Mutex::default(),
            #[cfg(feature = "metrics")]
            losses: counter(
                "idem.consumer.lost_acknowledgements",
                "Acknowledgements that are known not to have reached the broker.",
            ),
            #[cfg(feature = "metrics")]
            errors: counter(
                "idem.consumer.errors",
                "Errors of the loop itself. Each is also logged as a warning.",
            ),
            consumer,
        }
    }

    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.connected.value.store(is_connected.into(), Relaxed);
        #[cfg(feature = "metrics")]
        self.connected.metric.set(u8::from(is_connected));
    }

    pub(crate) fn lose_acknowledgement(&self) {
        self.lost.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.losses.increment(1);
    }

    pub(crate) fn report(&self, error: &Error) {
        let error = describe(error);
        #[cfg(feature = "metrics")]
        self.errors.increment(1);
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "idem", consumer = self.consumer, error, "the consumer's loop met an error");
        *self.last_error.lock().unwrap_or_else(PoisonError::into_inner) = Some(error);
    }
}

/// A number for both the health and the metrics.
pub(crate) struct Gauge {
    value: AtomicUsize,
    #[cfg(feature = "metrics")]
    metric: metrics::Gauge,
}

impl Gauge {
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables, reason = "they name the metric"))]
    fn new(name: &'static str, meaning: &'static str, consumer: &str) -> Self {
        #[cfg(feature = "metrics")]
        metrics::describe_gauge!(name, metrics::Unit::Count, meaning);
        Self {
            value: AtomicUsize::new(0),
            #[cfg(feature = "metrics")]
            metric: metrics::gauge!(name, "consumer" => consumer.to_owned()),
        }
    }

    /// Counts a message until the result is dropped.
    pub(crate) fn count(&self) -> Counted<'_> {
        self.value.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.increment(1);
        Counted(self)
    }
}

pub(crate) struct Counted<'a>(&'a Gauge);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.value.fetch_sub(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.0.metric.decrement(1);
    }
}
