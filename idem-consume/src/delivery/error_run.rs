//! A handler's failed attempts since its last success, by which the health names a handler that gets nothing done.

use std::collections::HashSet;
use std::time::Duration;

use idem::health::thresholds::STALL;
use idem::internal::HealthText;
use tokio::time::Instant;

use crate::delivery::result::CallResult;
use crate::delivery::state::{Culprit, Failure};
use crate::health::wait::{Wait, Why};

/// How many different messages have to fail before the handler is suspected, and not the messages.
const SUSPICIOUS: usize = 3;

/// The most messages that are counted.
const MOST_MESSAGES: usize = 10_000;

pub(super) struct ErrorRun {
    /// Lasts until the last retry is due.
    pub(super) wait: Wait,
    error: HealthText,
    calls: u64,
    /// The hashes of the messages' ids.
    messages: HashSet<u64>,
    /// Those of the messages for which an effect has succeeded.
    with_effect: HashSet<u64>,
    /// Whether each call has only missed a row, which a message that it has overtaken may be about to write.
    only_misses_rows: bool,
}

impl ErrorRun {
    pub(super) fn new(handler: &'static str) -> Self {
        Self {
            wait: Wait::new(Some(handler), Why::Errors, Instant::now()),
            error: HealthText::default(),
            calls: 0,
            messages: HashSet::new(),
            with_effect: HashSet::new(),
            only_misses_rows: true,
        }
    }

    /// Adds a failed call, whose next result is due after `time`.
    pub(super) fn add(&mut self, message: u64, failure: Failure, result: &CallResult, time: Duration) {
        self.calls += 1;
        if self.messages.len() < MOST_MESSAGES {
            self.messages.insert(message);
            if result.has_done_effect {
                self.with_effect.insert(message);
            }
        }
        self.only_misses_rows &= failure.culprit == Culprit::MissingRow;
        self.error.clone_from(&result.error);
        self.wait.prolong(time);
    }

    /// Describes the run if it needs attention.
    pub(super) fn report(&self) -> Option<Wait> {
        let is_early = self.only_misses_rows && self.wait.since.elapsed() < STALL;
        if self.messages.len() < SUSPICIOUS || is_early {
            return None;
        }
        let effects = match self.with_effect.len() {
            0 => String::new(),
            count => format!(", and it has already made the external calls of {count} of them"),
        };
        let counts = format!(
            "{} messages have failed in {} calls{effects}",
            self.messages.len(),
            self.calls
        );
        let mut wait = self.wait.clone();
        wait.set_error(&self.error.map(|error| format!("{counts}; last error: {error}")));
        Some(wait)
    }
}
