//! The metrics of one delivery. All are recorded at its end, outside its transaction.

use std::time::Instant;

use crate::error::Error;
use crate::telemetry::catalog::{
    FAILURES, GROUP_FALLBACKS, GROUP_REFUSALS, GROUP_SIZE, IN_FLIGHT_DURATION, PROCESS_DURATION, RETRIES,
};
use crate::telemetry::ending::{Ending, ErrorFields};
use crate::telemetry::series::{Consumer, OPERATION};

pub(crate) struct Meter {
    consumer: &'static Consumer,
    /// For a batch, its size.
    batch: Option<usize>,
    /// How many messages of a batch were left out of its body.
    duplicates: usize,
    claimed: Option<Instant>,
    committing: Option<Instant>,
}

impl Meter {
    pub(crate) fn new(consumer: &str, batch: Option<usize>) -> Self {
        Self {
            consumer: Consumer::named(Some(consumer)),
            batch,
            duplicates: 0,
            claimed: None,
            committing: None,
        }
    }

    pub(crate) fn claimed(&mut self, fresh: &[bool]) {
        self.duplicates = fresh.iter().filter(|is_fresh| !**is_fresh).count();
        (self.claimed, self.committing) = (Some(Instant::now()), None);
    }

    pub(crate) fn committing(&mut self) {
        self.committing = Some(Instant::now());
    }

    pub(crate) fn end(&self, ending: Ending, failure: Option<ErrorFields<'_>>, started: Instant, now: Instant) {
        self.count(ending);
        let series = self.consumer.by(ending);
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
        let (label, duration) = (self.consumer.label, now - started);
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
        // If a batch fails, its duplicates are not acknowledged either.
        if ending == Ending::Processed && self.duplicates > 0 {
            deliveries(Ending::Duplicate).increment(self.duplicates as u64);
            messages = messages.saturating_sub(self.duplicates);
        }
        deliveries(ending).increment(messages as u64);
    }
}

/// Counts a delivery that failed before it began, and so has no duration.
pub(crate) fn refused(consumer: Option<&str>, failure: ErrorFields<'_>) {
    let consumer = Consumer::named(consumer);
    consumer.by(Ending::Failed).deliveries.counter().increment(1);
    count_failure(consumer, failure);
}

/// Counts a failure outside any delivery.
pub(crate) fn failed(failure: ErrorFields<'_>) {
    count_failure(Consumer::named(None), failure);
}

pub(crate) fn group_ended(consumer: &str, size: usize, fallback: Option<&'static str>) {
    let (label, size) = (Consumer::named(Some(consumer)).label, u32::try_from(size));
    GROUP_SIZE.series(&[label]).histogram().record(size.unwrap_or(u32::MAX));
    if let Some(reason) = fallback {
        GROUP_FALLBACKS.series(&[label, reason]).counter().increment(1);
    }
}

pub(crate) fn group_refused(consumer: &str, reason: &'static str) {
    let label = Consumer::named(Some(consumer)).label;
    GROUP_REFUSALS.series(&[label, reason]).counter().increment(1);
}

pub(crate) fn retried(consumer: Option<&str>, scope: &'static str) {
    let label = Consumer::named(consumer).label;
    RETRIES.series(&[label, scope]).counter().increment(1);
}

fn count_failure(consumer: &Consumer, failure: ErrorFields<'_>) {
    let transient = match failure.transient {
        Some(true) => "true",
        Some(false) => "false",
        None => "unknown",
    };
    let series = FAILURES.series(&[consumer.label, failure.kind, transient]);
    series.counter().increment(1);
}
