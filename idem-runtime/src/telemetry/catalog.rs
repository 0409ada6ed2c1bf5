//! Every metric of the library. The table in `monitoring/README.md` is made from this list: see `CONTRIBUTING.md`.

use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, Unit, with_recorder};

macro_rules! catalog {
    ($($id:ident = $instrument:ident($name:literal, $unit:ident, $labels:expr) $description:literal;)*) => {
        $(pub(crate) const $id: Metric = Metric {
            name: $name,
            instrument: Instrument::$instrument,
            unit: Unit::$unit,
            labels: &$labels,
            description: $description,
        };)*

        /// Every metric that the library records.
        pub const METRICS: &[Metric] = &[$($id),*];
    };
}

catalog! {
    DELIVERIES = Counter("idem.deliveries", Count, ["consumer", "outcome"])
        "Deliveries that have ended. Each message of a batch counts.";
    FAILURES = Counter("idem.failures", Count, ["consumer", "error.type", "transient"])
        "Failures, cancellations and panics. A batch counts once.";
    RETRIES = Counter("idem.retries", Count, ["consumer", "scope"])
        "Claims and whole deliveries that ran again after a conflict with another transaction.";
    PROCESS_DURATION = Histogram(
        "messaging.process.duration",
        Seconds,
        ["messaging.consumer.group.name", "messaging.operation.name", "error.type"]
    ) "Duration of a whole delivery or batch.";
    PHASE_DURATION = Histogram("idem.phase.duration", Seconds, ["consumer", "outcome", "phase"])
        "Duration of a delivery's claim, body or commit.";
    IN_FLIGHT_DURATION = Histogram("idem.in_flight.duration", Seconds, ["consumer"])
        "How long a delivery waited before it gave up on a message in flight.";
    BATCH_SIZE = Histogram("idem.batch.size", Count, ["consumer"])
        "Messages in a batch, including duplicates.";
    GROUP_SIZE = Histogram("idem.group.size", Count, ["consumer"])
        "Deliveries that shared a transaction under `coalesce`. A delivery that ran alone does not count as a group.";
    GROUP_FALLBACKS = Counter("idem.group.fallbacks", Count, ["consumer", "reason"])
        "Groups that were rolled back, so that their members ran alone.";
    GROUP_REFUSALS = Counter("idem.group.refusals", Count, ["consumer", "reason"])
        "Deliveries under `coalesce` that ran alone because a group could have changed their results.";

    VERDICTS = Counter("idem.verdicts", Count, ["consumer", "verdict", "reason"])
        "Verdicts that were requested for deliveries.";
    ATTEMPTS = Counter("idem.attempts", Count, ["consumer", "kind"])
        "Attempts that failed, were given back, ran alone after a crash, or could not be recorded.";
    BREAKER_OPEN = Gauge("idem.breaker.open", Count, ["consumer"])
        "1 from the start of an outage until the consumer next processes a message or none waits in the inbox, then 0.";
    LETTERS_STORED = Counter("idem.letters.stored", Count, ["consumer", "reason"])
        "Messages that became dead letters.";
    LETTER_GROUPS = Counter("idem.letters.new_groups", Count, ["consumer"])
        "Dead letters that were the first of their group.";
    LETTERS_KEPT = Gauge("idem.letters.kept", Count, ["consumer", "state"])
        "Dead letters in the table after the replayer's last run.";
    REPLAYS = Counter("idem.letters.replays", Count, ["consumer", "outcome"])
        "Replays of dead letters that have ended.";
    EFFECT_DURATION = Histogram("idem.effect.duration", Seconds, ["consumer", "operation", "outcome"])
        "Duration of an effect's `call` or `find`.";
    EFFECTS_UNSETTLED = Gauge("idem.effects.unsettled", Count, ["status"])
        "Effects that need attention. A service measures this and the next three about every two minutes.";
    INBOX_MESSAGES = Gauge("idem.inbox.messages", Count, ["state"])
        "Messages and waiting copies in all inboxes.";
    INBOX_OVERDUE = Gauge("idem.inbox.overdue", Seconds, [])
        "How long the most overdue inbox message has been due, unless it is paused or waits for a rate.";
    REPLICA_PROBLEMS = Gauge("idem.replicas.problems", Count, ["kind"])
        "Handlers that need attention, messages without a live handler, consumers without a process, silent processes, and interrupted replays or drops.";

    OUTBOX_SENDS = Counter("idem.outbox.sends", Count, ["outcome"])
        "Completed attempts to send an event to its broker.";
    OUTBOX_AGE = Histogram("idem.outbox.age", Seconds, [])
        "How long an event had waited when its broker confirmed it.";
    OUTBOX_OLDEST = Gauge("idem.outbox.oldest", Seconds, [])
        "How long the oldest event in the outbox has been due, or 0. Dead letters do not count.";
    OUTBOX_STUCK = Gauge("idem.outbox.stuck", Count, ["state"])
        "Events in the outbox that were refused or are dead letters.";

    BACKGROUND_LOOPS = Gauge("idem.background.loops", Count, ["task"])
        "Background loops that are running.";
    BACKGROUND_FAILURES = Counter("idem.background.failures", Count, ["task"])
        "Failed runs of background loops.";
    BACKGROUND_STALLED = Gauge("idem.background.stalled", Count, ["task"])
        "Background loops that have pending work but make no progress.";
    PRUNER_RUNS = Counter("idem.pruner.runs", Count, ["outcome"])
        "Finished runs of the pruner.";
    PRUNER_REMOVED = Counter("idem.pruner.removed_claims", Count, [])
        "Claims removed from the plain table, counted after each chunk.";
    PRUNER_LETTERS = Counter("idem.pruner.removed_letters", Count, ["consumer"])
        "Dead letters discarded because they were past their window, including archived ones.";
    PRUNER_DROPPED = Counter("idem.pruner.dropped_days", Count, [])
        "Daily partitions dropped by the pruner.";
    PRUNER_REFUSED = Gauge("idem.pruner.refused_claims", Count, [])
        "Claims that the database refused to remove in the last completed run.";
    PRUNER_CAUGHT_UP = Gauge("idem.pruner.caught_up.timestamp", Seconds, [])
        "Unix time at which the last completed run started, or 0 until one completes.";
}

/// The description of a metric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metric {
    /// The metric's name in OpenTelemetry's style. Exporters may rewrite it.
    pub name: &'static str,
    /// How the metric is recorded.
    pub instrument: Instrument,
    /// The unit of its values.
    pub unit: Unit,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// What the metric measures.
    pub description: &'static str,
}

/// How a [`Metric`] is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Instrument {
    /// A total that only grows.
    Counter,
    /// The latest value.
    Gauge,
    /// A distribution of values.
    Histogram,
}

/// Tells the recorder the unit and description of each metric. Call it once, after installing the recorder and before
/// the first delivery. The Prometheus exporter needs the units for suffixes such as `_seconds`.
pub fn describe() {
    with_recorder(|recorder| {
        for metric in METRICS {
            let name = metric.name.into();
            let unit = Some(metric.unit);
            let text = metric.description.into();
            match metric.instrument {
                Instrument::Counter => recorder.describe_counter(name, unit, text),
                Instrument::Gauge => recorder.describe_gauge(name, unit, text),
                Instrument::Histogram => recorder.describe_histogram(name, unit, text),
            }
        }
    });
}

impl Metric {
    /// Builds the series with these label values, given in the order of `labels`. The values must be `'static`, which
    /// keeps message keys out of the metrics.
    pub(crate) fn series(&self, values: &[&'static str]) -> Series {
        Series(Key::from_parts(self.name, self.label(values)))
    }

    /// Like `series`, for a series that is kept for the life of the process. Its labels are leaked, so that recorders
    /// need not copy them.
    pub(crate) fn lasting_series(&self, values: &[&'static str]) -> Series {
        Series(Key::from_static_labels(self.name, self.label(values).leak()))
    }

    fn label(&self, values: &[&'static str]) -> Vec<Label> {
        let pairs = self.labels.iter().zip(values);
        pairs
            .map(|(name, value)| Label::from_static_parts(name, value))
            .collect()
    }
}

/// A metric with values for its labels, already hashed.
///
/// A series asks the recorder for a handle each time it is used. A cached handle would stop reporting if the recorder
/// were installed later, or if the recorder removed an idle series.
pub(crate) struct Series(pub(crate) Key);

static METADATA: Metadata<'static> = Metadata::new("idem", Level::INFO, None);

impl Series {
    pub(crate) fn counter(&self) -> Counter {
        with_recorder(|recorder| recorder.register_counter(&self.0, &METADATA))
    }

    pub(crate) fn gauge(&self) -> Gauge {
        with_recorder(|recorder| recorder.register_gauge(&self.0, &METADATA))
    }

    pub(crate) fn histogram(&self) -> Histogram {
        with_recorder(|recorder| recorder.register_histogram(&self.0, &METADATA))
    }
}
