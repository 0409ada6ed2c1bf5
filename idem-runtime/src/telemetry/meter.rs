//! The metrics of one delivery. All are recorded at its end, outside its transaction.

use std::time::Instant;

use crate::error::Error;
use crate::telemetry::catalog::{
    FAILURES, GROUP_FALLBACKS, GROUP_REFUSALS, GROUP_SIZE, IN_FLIGHT_DURATION, PROCESS_DURATION, RETRIES,
};
use crate::telemetry::ending::{Ending, ErrorFields};
use crate::telemetry::series::{ConsumerSeries, OPERATION};

/// Times the phases of one delivery, and records its metrics when it ends.
pub(crate) struct Meter {
    consumer: &'static ConsumerSeries,
    /// For a batch, its size.
    batch: Option<usize>,
    /// How many messages of a batch were duplicates, which the handler's body did not get.
    duplicates: usize,
    claimed: Option<Instant>,
    committing: Option<Instant>,
}

impl Meter {
    pub(crate) fn new(consumer: &str, batch: Option<usize>) -> Self {
        Self {
            consumer: ConsumerSeries::named(Some(consumer)),
            batch,
            duplicates: 0,
            claimed: None,
            committing: None,
        }
    }

    /// Notes that the claim phase ended. `fresh` says for each message of a batch whether it is new.
    pub(crate) fn claimed(&mut self, fresh: &[bool]) {
        self.duplicates = fresh.iter().filter(|is_fresh| !**is_fresh).count();
        self.claimed = Some(Instant::now());
        self.committing = None;
    }

    pub(crate) fn committing(&mut self) {
        self.committing = Some(Instant::now());
    }

    /// Records a finished delivery in the metrics: its outcome, the durations of its claim, body and commit, and its
    /// total duration. A failed delivery's total is labelled with the kind of its error.
    pub(crate) fn end(&self, ending: Ending, failure: Option<ErrorFields<'_>>, started: Instant, now: Instant) {
        self.count(ending);
        let series = self.consumer.by(ending);
        // Walk the phases backwards: each phase that was reached ends where the next one began.
        let mut until = now;
        for (phase, from) in [
            (&series.commit, self.committing),
            (&series.body, self.claimed),
            (&series.claim, Some(started)),
        ] {
            if let Some(from) = from {
                phase.histogram().record(until - from);
                until = from;
            }
        }

        let label = self.consumer.label;
        let duration = now - started;
        let Some(failure) = failure else {
            self.consumer.duration.histogram().record(duration);
            return;
        };
        count_failure(self.consumer, failure);
        let whole = PROCESS_DURATION.series(&[label, OPERATION, failure.kind]);
        whole.histogram().record(duration);
        if matches!(failure.error, Some(Error::InFlight(_))) {
            IN_FLIGHT_DURATION.series(&[label]).histogram().record(duration);
        }
    }

    fn count(&self, ending: Ending) {
        let deliveries = |ending| self.consumer.by(ending).deliveries.counter();
        let Some(mut messages) = self.batch else {
            deliveries(ending).increment(1);
            return;
        };
        let size = u32::try_from(messages).unwrap_or(u32::MAX);
        self.consumer.batch_size.histogram().record(size);
        // Count duplicates separately only if the batch succeeded. If it failed, its duplicates are not acknowledged
        // either, and count as failed.
        if ending == Ending::Processed && self.duplicates > 0 {
            deliveries(Ending::Duplicate).increment(self.duplicates as u64);
            messages = messages.saturating_sub(self.duplicates);
        }
        deliveries(ending).increment(messages as u64);
    }
}

/// Counts a delivery that failed before it began, and so has no duration.
pub(crate) fn refused(consumer: Option<&str>, failure: ErrorFields<'_>) {
    let consumer = ConsumerSeries::named(consumer);
    consumer.by(Ending::Failed).deliveries.counter().increment(1);
    count_failure(consumer, failure);
}

/// Counts a failure outside any delivery.
pub(crate) fn failed(failure: ErrorFields<'_>) {
    count_failure(ConsumerSeries::named(None), failure);
}

/// Records the size of a group of deliveries that shared a transaction. `fallback` is the reason if the group was
/// rolled back.
pub(crate) fn group_ended(consumer: &str, size: usize, fallback: Option<&'static str>) {
    let label = ConsumerSeries::named(Some(consumer)).label;
    let size = u32::try_from(size).unwrap_or(u32::MAX);
    GROUP_SIZE.series(&[label]).histogram().record(size);
    if let Some(reason) = fallback {
        GROUP_FALLBACKS.series(&[label, reason]).counter().increment(1);
    }
}

pub(crate) fn group_refused(consumer: &str, reason: &'static str) {
    let label = ConsumerSeries::named(Some(consumer)).label;
    GROUP_REFUSALS.series(&[label, reason]).counter().increment(1);
}

pub(crate) fn retried(consumer: Option<&str>, scope: &'static str) {
    let label = ConsumerSeries::named(consumer).label;
    RETRIES.series(&[label, scope]).counter().increment(1);
}

fn count_failure(consumer: &ConsumerSeries, failure: ErrorFields<'_>) {
    let transient = match failure.transient {
        Some(true) => "true",
        Some(false) => "false",
        None => "unknown",
    };
    let series = FAILURES.series(&[consumer.label, failure.kind, transient]);
    series.counter().increment(1);
}
