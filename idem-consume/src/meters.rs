//! The loop's numbers, for both the health and the metrics.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

pub(crate) struct Meters {
    pub(crate) connected: Gauge,
    pub(crate) stalled: Gauge,
    pub(crate) unsettled: Gauge,
    pub(crate) held: Gauge,
    pub(crate) lost_acknowledgements: Counter,
    pub(crate) losses: Counter,
    pub(crate) errors: Counter,
}

impl Meters {
    /// A test compares the names and meanings with `monitoring/README.md` and the dashboard.
    pub(crate) fn new(consumer: &str) -> Self {
        let gauge = |name, meaning| Gauge::new(name, meaning, consumer);
        let counter = |name, meaning| Counter::new(name, meaning, consumer);
        Self {
            connected: gauge(
                "idem.consumer.connected",
                "1 while the loop has a connection to its broker.",
            ),
            stalled: gauge(
                "idem.consumer.stalled",
                "1 while the loop's health is false, and after it has ended.",
            ),
            unsettled: gauge("idem.consumer.unsettled", "Messages that run, or wait in the process."),
            held: gauge(
                "idem.consumer.held",
                "Messages that wait for an outage to end, or for their letter to be stored.",
            ),
            lost_acknowledgements: counter(
                "idem.consumer.lost_acknowledgements",
                "Acknowledgements that are known not to have reached the broker.",
            ),
            losses: counter(
                "idem.consumer.losses",
                "Times that the broker was found to have dropped messages before they were handled.",
            ),
            errors: counter(
                "idem.consumer.errors",
                "Errors of the loop itself. Each is also logged as a warning.",
            ),
        }
    }
}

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

    pub(crate) fn get(&self) -> usize {
        self.value.load(Relaxed)
    }

    pub(crate) fn set(&self, holds: bool) {
        self.value.store(holds.into(), Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.set(u8::from(holds));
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

pub(crate) struct Counter {
    value: AtomicUsize,
    #[cfg(feature = "metrics")]
    metric: metrics::Counter,
}

impl Counter {
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables, reason = "they name the metric"))]
    fn new(name: &'static str, meaning: &'static str, consumer: &str) -> Self {
        #[cfg(feature = "metrics")]
        metrics::describe_counter!(name, metrics::Unit::Count, meaning);
        Self {
            value: AtomicUsize::new(0),
            #[cfg(feature = "metrics")]
            metric: metrics::counter!(name, "consumer" => consumer.to_owned()),
        }
    }

    pub(crate) fn get(&self) -> usize {
        self.value.load(Relaxed)
    }

    pub(crate) fn increment(&self) {
        self.value.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.increment(1);
    }
}
