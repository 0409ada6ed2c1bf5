//! A consumer's gauges and counters. The health check reads them, and with the feature `metrics` they are also
//! exported.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

#[cfg(feature = "metrics")]
use idem::internal::Share;
#[cfg(feature = "metrics")]
use parking_lot::RwLock;

pub(crate) struct Meters {
    pub(crate) connected: Gauge,
    pub(crate) stalled: Gauge,
    pub(crate) unsettled: Gauge,
    pub(crate) held: Gauge,
    pub(crate) waiting: Gauge,
    pub(crate) backlog: Gauge,
    pub(crate) oldest: Gauge,
    pub(crate) paused: Gauge,
    pub(crate) last_loss: Gauge,
    pub(crate) lost_acknowledgements: Counter,
    pub(crate) losses: Counter,
    pub(crate) errors: Counter,
    /// How many handler calls succeeded and failed, for the process's row in `idem_processes`. They are not exported
    /// here, because the runtime has its own metrics for them.
    pub(crate) succeeded: AtomicU64,
    pub(crate) failed: AtomicU64,
}

impl Meters {
    /// Creates and registers the consumer's meters. A test compares their names and descriptions with
    /// `monitoring/README.md` and the dashboard.
    pub(crate) fn new(consumer: &str) -> Self {
        let gauge = Gauge::new;
        let counter = Counter::new;
        let meters = Self {
            connected: gauge(
                "idem.consumer.connected",
                "1 while the loop has a connection to its broker.",
            ),
            stalled: gauge(
                "idem.consumer.stalled",
                "1 while the loop's health is false, and after it has ended.",
            ),
            unsettled: gauge(
                "idem.consumer.unsettled",
                "Messages that are running or waiting in the process.",
            ),
            held: gauge(
                "idem.consumer.held",
                "Messages that wait for an outage to end, or for their dead letter to be stored.",
            ),
            waiting: gauge(
                "idem.consumer.waiting",
                "Copies that wait in the inbox for the loop's handlers. All processes report the same ones.",
            ),
            backlog: gauge(
                "idem.consumer.backlog",
                "Messages that the broker has yet to deliver, as far as it reports. On Kafka, those of the loop's \
                 partitions.",
            ),
            oldest: gauge(
                "idem.consumer.oldest.seconds",
                "The age of the oldest message in the process, or 0.",
            ),
            paused: gauge(
                "idem.consumer.paused",
                "1 while an operator has paused the consumer or one of its handlers.",
            ),
            last_loss: gauge(
                "idem.consumer.last_loss.timestamp.seconds",
                "Unix time at which the broker was last found to have dropped messages, or 0.",
            ),
            succeeded: AtomicU64::new(0),
            failed: AtomicU64::new(0),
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
        };
        meters.register(consumer);
        meters
    }

    /// Binds the metrics to the current recorder. A service calls this again, because it installs its recorder after
    /// its consumers were created.
    #[cfg_attr(
        not(feature = "metrics"),
        allow(unused_variables, clippy::unused_self, reason = "there are no metrics")
    )]
    pub(crate) fn register(&self, consumer: &str) {
        #[cfg(feature = "metrics")]
        {
            for Gauge { metric, .. } in [
                &self.connected,
                &self.stalled,
                &self.unsettled,
                &self.held,
                &self.waiting,
                &self.backlog,
                &self.oldest,
                &self.paused,
                &self.last_loss,
            ] {
                metrics::describe_gauge!(metric.name, metrics::Unit::Count, metric.meaning);
                let labels = vec![metrics::Label::new("consumer", consumer.to_owned())];
                metric.bind(Share::new(metrics::Key::from_parts(metric.name, labels)));
            }
            for Counter { metric, .. } in [&self.lost_acknowledgements, &self.losses, &self.errors] {
                metrics::describe_counter!(metric.name, metrics::Unit::Count, metric.meaning);
                metric.bind(metrics::counter!(metric.name, "consumer" => consumer.to_owned()));
            }
        }
    }
}

/// These methods let the services of several tenants share the gauges of a consumer's name.
#[cfg(feature = "metrics")]
impl Meters {
    /// Makes this consumer's values count beside those of other tenants.
    pub(crate) fn join(&self, tenant: Option<&idem::Tenant>) {
        for (gauge, combine) in self.combined() {
            let value = u32::try_from(gauge.get()).unwrap_or(u32::MAX);
            let join = |share: &Share| share.join(tenant.cloned(), combine, value.into());
            gauge.metric.update(join);
        }
    }

    /// Leaves the gauges to the tenants that are still running, if there are any.
    pub(crate) fn leave(&self) {
        for (gauge, _) in self.combined() {
            gauge.metric.update(Share::leave);
        }
    }

    /// The gauges that one tenant would otherwise overwrite for the others. `unsettled` and `held` add up by themselves,
    /// and the last loss is the latest.
    fn combined(&self) -> [(&Gauge, idem::internal::Combine); 6] {
        use idem::internal::Combine::{Highest, Lowest, Sum};
        [
            (&self.connected, Lowest),
            (&self.stalled, Highest),
            (&self.waiting, Sum),
            (&self.backlog, Sum),
            (&self.oldest, Highest),
            (&self.paused, Highest),
        ]
    }
}

#[cfg(feature = "metrics")]
struct Metric<H> {
    name: &'static str,
    meaning: &'static str,
    handle: RwLock<Option<H>>,
}

#[cfg(feature = "metrics")]
impl<H> Metric<H> {
    fn new(name: &'static str, meaning: &'static str) -> Self {
        let handle = RwLock::new(None);
        Self { name, meaning, handle }
    }

    fn bind(&self, new: H) {
        *self.handle.write() = Some(new);
    }

    fn update(&self, change: impl FnOnce(&H)) {
        if let Some(handle) = &*self.handle.read() {
            change(handle);
        }
    }
}

pub(crate) struct Gauge {
    value: AtomicUsize,
    #[cfg(feature = "metrics")]
    metric: Metric<Share>,
}

impl Gauge {
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables, reason = "they name the metric"))]
    fn new(name: &'static str, meaning: &'static str) -> Self {
        Self {
            value: AtomicUsize::new(0),
            #[cfg(feature = "metrics")]
            metric: Metric::new(name, meaning),
        }
    }

    pub(crate) fn get(&self) -> usize {
        self.value.load(Relaxed)
    }

    /// Sets the gauge to 1 or 0.
    pub(crate) fn set(&self, holds: bool) {
        self.set_to(holds.into());
    }

    pub(crate) fn set_to(&self, value: u64) {
        let value = u32::try_from(value).unwrap_or(u32::MAX);
        self.value.store(value as usize, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.update(|share| share.set(value.into()));
    }

    /// Adds one to the gauge until the returned guard is dropped.
    pub(crate) fn count(&self) -> GaugeGuard<'_> {
        self.value.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.update(|share| share.gauge().increment(1));
        GaugeGuard(self)
    }
}

pub(crate) struct GaugeGuard<'a>(&'a Gauge);

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.value.fetch_sub(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.0.metric.update(|share| share.gauge().decrement(1));
    }
}

pub(crate) struct Counter {
    value: AtomicUsize,
    #[cfg(feature = "metrics")]
    metric: Metric<metrics::Counter>,
}

impl Counter {
    #[cfg_attr(not(feature = "metrics"), allow(unused_variables, reason = "they name the metric"))]
    fn new(name: &'static str, meaning: &'static str) -> Self {
        Self {
            value: AtomicUsize::new(0),
            #[cfg(feature = "metrics")]
            metric: Metric::new(name, meaning),
        }
    }

    pub(crate) fn get(&self) -> usize {
        self.value.load(Relaxed)
    }

    pub(crate) fn increment(&self) {
        self.value.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.update(|counter| counter.increment(1));
    }
}
