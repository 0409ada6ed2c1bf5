//! Builds each consumer's metric series once, so that a successful delivery does not allocate or hash labels.

use std::sync::OnceLock;

use crate::telemetry::catalog::{BATCH_SIZE, DELIVERIES, PHASE_DURATION, PROCESS_DURATION, Series};
use crate::telemetry::ending::Ending;

/// How many consumers of a process get their own label. Any further ones share the label `_OTHER`, so names that are
/// built at run time cannot flood the recorder.
pub const MAX_CONSUMERS: usize = 100;

/// The value of `messaging.operation.name`.
pub(crate) const OPERATION: &str = "process";

/// The prepared metric series of one consumer.
pub(crate) struct ConsumerSeries {
    pub(crate) label: &'static str,
    pub(crate) duration: Series,
    pub(crate) batch_size: Series,
    by_ending: Box<[OnceLock<ByEnding>; Ending::COUNT]>,
}

/// One consumer's series for the deliveries with one outcome: their count, and the duration of each phase.
pub(crate) struct ByEnding {
    pub(crate) deliveries: Series,
    pub(crate) claim: Series,
    pub(crate) body: Series,
    pub(crate) commit: Series,
}

impl ConsumerSeries {
    /// Returns the series of the consumer with this name, and creates them on first use. Finding existing series takes
    /// no lock. Without a name, or once all slots are taken, it returns the shared `_OTHER` series.
    pub(crate) fn named(name: Option<&str>) -> &'static Self {
        static SLOTS: [OnceLock<ConsumerSeries>; MAX_CONSUMERS] = [const { OnceLock::new() }; MAX_CONSUMERS];
        static OTHER: OnceLock<ConsumerSeries> = OnceLock::new();
        if let Some(name) = name {
            for slot in &SLOTS {
                let consumer = slot.get_or_init(|| Self::new(name.to_owned().leak()));
                if consumer.label == name {
                    return consumer;
                }
            }
        }
        OTHER.get_or_init(|| Self::new("_OTHER"))
    }

    fn new(label: &'static str) -> Self {
        Self {
            label,
            duration: PROCESS_DURATION.lasting_series(&[label, OPERATION]),
            batch_size: BATCH_SIZE.lasting_series(&[label]),
            by_ending: Box::default(),
        }
    }

    /// Returns the series for the deliveries with this outcome, and creates them on first use.
    pub(crate) fn by(&self, ending: Ending) -> &ByEnding {
        let phase = |phase| PHASE_DURATION.lasting_series(&[self.label, ending.name(), phase]);
        self.by_ending[ending as usize].get_or_init(|| ByEnding {
            deliveries: DELIVERIES.lasting_series(&[self.label, ending.name()]),
            claim: phase("claim"),
            body: phase("body"),
            commit: phase("commit"),
        })
    }
}

/// Returns the metric label for a consumer. An empty name stands for an unknown consumer, and gets the label `_OTHER`.
pub(crate) fn label(consumer: &str) -> &'static str {
    let name = if consumer.is_empty() { None } else { Some(consumer) };
    ConsumerSeries::named(name).label
}
