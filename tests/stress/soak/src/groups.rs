//! Shows that deliveries have shared transactions under `coalesce`: each worker passes the library's metrics about groups
//! on to the supervisor at once, since it may be killed at any time.

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, CounterFn, Gauge, Histogram, HistogramFn, Key, KeyName, Label, Metadata, SharedString, Unit};

use crate::event::tell;
use crate::store::{Store, with_pool};
use crate::tally::Counts;

/// The handlers with `coalesce`.
const CONSUMERS: [&str; 2] = ["book", "patient"];

/// On a busy machine, too many turns would exceed the default. Held locks and stopped processes still exceed this limit.
const TURN_LIMIT: Duration = Duration::from_millis(250);

/// The supervisor's side.
#[derive(Debug, Clone, Default)]
pub(crate) struct Groups {
    /// By consumer.
    pub(crate) formed: Counts,
    /// By consumer and reason.
    pub(crate) rolled_back: Counts,
}

impl Groups {
    /// Names each handler that has had no group.
    pub(crate) fn missing(&self) -> impl Iterator<Item = String> {
        let without = CONSUMERS.into_iter().filter(|consumer| self.formed.of(consumer) == 0);
        without.map(|consumer| format!("any harm to a group of `{consumer}`: none has formed"))
    }
}

/// Sets the worker's turn limit, and reports its groups from now on.
pub(crate) fn observe(store: &Store) -> anyhow::Result<()> {
    with_pool!(store, pool => idem::coalescing::set_turn_limit(pool, TURN_LIMIT));
    Ok(metrics::set_global_recorder(Recorder)?)
}

struct Recorder;

impl metrics::Recorder for Recorder {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.name() {
            "idem.group.fallbacks" => Counter::from_arc(Line::of("fallback", key)),
            _ => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        match key.name() {
            "idem.group.size" => Histogram::from_arc(Line::of("group", key)),
            _ => Histogram::noop(),
        }
    }
}

/// What the supervisor is told each time a metric is recorded: a word, and the metric's labels.
struct Line(String);

impl Line {
    fn of(word: &str, key: &Key) -> Arc<Self> {
        let labels: Vec<&str> = key.labels().map(Label::value).collect();
        Arc::new(Self(format!("{word} {}", labels.join(": "))))
    }
}

impl CounterFn for Line {
    fn increment(&self, _: u64) {
        tell(format_args!("{}", self.0));
    }

    fn absolute(&self, _: u64) {}
}

impl HistogramFn for Line {
    fn record(&self, _: f64) {
        tell(format_args!("{}", self.0));
    }
}
