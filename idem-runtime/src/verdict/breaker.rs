//! The circuit breaker: a [`Circuit`] for each consumer, and the outages that it reports.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::util::sort::sort_by_key;
use crate::verdict::circuit::{Charge, Circuit, Limits, Ruling, Symptom};
use crate::verdict::group;
use crate::verdict::telemetry::{self, OpenCircuit};

/// The most consumers that the breaker tracks. It is bounded in case a program derives their names from its messages.
const CONSUMERS: usize = 1000;

/// An outage that a consumer has met: see [`Policy::outages`](crate::Policy::outages).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outage {
    /// The consumer. Empty for deliveries that did not go through [`Received::on`](crate::Received::on).
    pub consumer: String,
    /// The text of the error that opened the circuit, without what differs between messages.
    pub error: String,
    /// When the circuit opened.
    pub since: Instant,
}

#[derive(Default)]
pub(crate) struct Breaker(Mutex<HashMap<String, Consumer>>);

struct Consumer {
    circuit: Circuit,
    reported: Option<Reported>,
    last_failure: Instant,
}

/// An outage that is under way, and its part in the metrics.
struct Reported {
    outage: Outage,
    open: OpenCircuit,
}

impl Breaker {
    /// Records a transient failure of the message with this hash, and decides whether it counts as an attempt.
    pub(crate) fn failed(
        &self,
        name: &str,
        message: u64,
        error: &str,
        symptom: Symptom,
        limits: Limits,
        now: Instant,
    ) -> (Ruling, Charge) {
        let mut consumers = self.0.lock();
        let consumer = failing(&mut consumers, name, now);
        let (ruling, mut charge) = consumer.circuit.failed(message, symptom, limits, now);
        if ruling != Ruling::Counts && consumer.circuit.is_open(limits) {
            charge.waited = charge.waited.max(Some(consumer.open(name, error, now)));
        }
        (ruling, charge)
    }

    /// Records a failure that is known to be an outage. Returns how long the outage has lasted.
    pub(crate) fn met_outage(&self, name: &str, error: &str, now: Instant) -> Duration {
        failing(&mut self.0.lock(), name, now).open(name, error, now)
    }

    /// Records that a delivery of this message only waited for an effect, so that it is not counted as an attempt.
    pub(crate) fn excuse(&self, name: &str, message: u64, now: Instant) {
        failing(&mut self.0.lock(), name, now).circuit.excuse(message);
    }

    /// Records that the message with this hash was processed, or that the external service which the handler calls
    /// declined it. Either shows that this service is up.
    pub(crate) fn succeeded(&self, name: &str, message: u64, now: Instant) {
        if let Some(consumer) = self.0.lock().get_mut(name) {
            consumer.circuit.succeeded(message, now);
            consumer.close();
        }
    }

    /// Stops reporting the consumer's outage. The circuit keeps its doubts, so the next failure may report a new one.
    pub(crate) fn end_outage(&self, name: &str) {
        if let Some(consumer) = self.0.lock().get_mut(name) {
            consumer.close();
        }
    }

    pub(crate) fn outages(&self) -> Vec<Outage> {
        let mut outages: Vec<_> = self
            .0
            .lock()
            .values()
            .filter_map(|consumer| Some(consumer.reported.as_ref()?.outage.clone()))
            .collect();
        sort_by_key(&mut outages, |outage| outage.since);
        outages
    }
}

/// Returns the state of a consumer that just failed. If the map is full, evicts the one whose last failure is oldest.
fn failing<'a>(consumers: &'a mut HashMap<String, Consumer>, name: &str, now: Instant) -> &'a mut Consumer {
    if consumers.len() >= CONSUMERS
        && !consumers.contains_key(name)
        && let Some((oldest, consumer)) = consumers.iter_mut().min_by_key(|(_, consumer)| consumer.last_failure)
    {
        consumer.close();
        let oldest = oldest.clone();
        consumers.remove(&oldest);
    }
    let consumer = consumers.entry(name.to_owned()).or_insert_with(|| Consumer {
        circuit: Circuit::default(),
        reported: None,
        last_failure: now,
    });
    consumer.last_failure = now;
    consumer
}

impl Consumer {
    /// Starts and reports an outage, unless one is already open. Returns how long the outage has lasted.
    fn open(&mut self, name: &str, error: &str, now: Instant) -> Duration {
        let reported = self.reported.get_or_insert_with(|| Reported {
            open: telemetry::circuit_opened(name, error),
            outage: Outage {
                consumer: name.to_owned(),
                error: group::pattern(error),
                since: now,
            },
        });
        now.saturating_duration_since(reported.outage.since)
    }

    fn close(&mut self) {
        if let Some(Reported { outage, open }) = self.reported.take() {
            telemetry::circuit_closed(&outage.consumer, &open);
        }
    }
}
