//! Records the pruner's metrics and log events, with the features `metrics` and `tracing`.
#![cfg_attr(
    not(feature = "metrics"),
    allow(unused_variables, clippy::unused_self, reason = "only the features use them")
)]

#[cfg(feature = "metrics")]
use std::sync::Arc;
#[cfg(feature = "metrics")]
use std::time::{Duration, UNIX_EPOCH};

use sqlx::{Database, Pool};

use crate::backend::prune::report::Pruned;
use crate::features::pruning::PruneError;
#[cfg(feature = "metrics")]
use crate::telemetry::catalog::{PRUNER_CAUGHT_UP, PRUNER_DROPPED, PRUNER_REFUSED, PRUNER_REMOVED, PRUNER_RUNS};
#[cfg(feature = "tracing")]
use crate::telemetry::ending::ErrorFields;
#[cfg(feature = "tracing")]
use crate::telemetry::log::{shown_error, shows_keys};
#[cfg(feature = "metrics")]
use crate::telemetry::shares::{Combine, PoolGauges};

/// Reports one run of the pruner when it ends.
pub(crate) struct RunReporter {
    /// When the run started, as Unix time.
    #[cfg(feature = "metrics")]
    started: Duration,
    #[cfg(feature = "metrics")]
    gauges: Arc<PoolGauges>,
}

impl RunReporter {
    pub(crate) fn start<DB: Database>(pool: &Pool<DB>) -> Self {
        // Add zero to create the metric's series now, so that an alert also notices a pruner that never completes a
        // run.
        #[cfg(feature = "metrics")]
        PRUNER_CAUGHT_UP.series(&[]).gauge().increment(0);
        Self {
            #[cfg(feature = "metrics")]
            started: UNIX_EPOCH.elapsed().unwrap_or_default(),
            #[cfg(feature = "metrics")]
            gauges: PoolGauges::of(pool),
        }
    }

    pub(crate) fn end(self, pruned: &Pruned, error: Option<&PruneError>) {
        #[cfg(feature = "metrics")]
        self.count(pruned, error);
        #[cfg(feature = "tracing")]
        match error {
            Some(error) => log_failure(error),
            None => log(pruned),
        }
    }

    #[cfg(feature = "metrics")]
    fn count(self, pruned: &Pruned, error: Option<&PruneError>) {
        let outcome = if error.is_some() {
            "failed"
        } else if pruned.is_busy {
            "busy"
        } else {
            self.gauges
                .set(&PRUNER_CAUGHT_UP.series(&[]), Combine::Lowest, self.started);
            let refused = u32::try_from(pruned.refused).unwrap_or(u32::MAX);
            self.gauges.set(&PRUNER_REFUSED.series(&[]), Combine::Sum, refused);
            "completed"
        };
        PRUNER_RUNS.series(&[outcome]).counter().increment(1);
        let days = u64::from(pruned.days_dropped);
        PRUNER_DROPPED.series(&[]).counter().increment(days);
    }
}

/// Notes that a run of a pruner's loop has failed. If none has completed yet, the gauge goes to zero, so that the
/// completed runs of other tenants do not hide this one.
pub(crate) fn loop_failed<DB: Database>(pool: &Pool<DB>) {
    #[cfg(feature = "metrics")]
    {
        let gauges = PoolGauges::of(pool);
        let caught_up = PRUNER_CAUGHT_UP.series(&[]);
        if !gauges.has(&caught_up) {
            gauges.set(&caught_up, Combine::Lowest, 0);
        }
    }
}

/// Adds the claims of a committed chunk to the metric, so that a long run's progress is visible before it ends.
pub(crate) fn removed(claims: u64) {
    #[cfg(feature = "metrics")]
    PRUNER_REMOVED.series(&[]).counter().increment(claims);
}

/// Logs the result of a pruner's run, and warns about retention periods that are too short and claims that could not be
/// removed.
#[cfg(feature = "tracing")]
fn log(pruned: &Pruned) {
    if pruned.is_busy {
        tracing::debug!(target: "idem", "another pruner is at work");
    } else {
        tracing::info!(
            target: "idem",
            claims = pruned.claims,
            archived = pruned.archived,
            letters = pruned.letters,
            attempts = pruned.attempts,
            effects = pruned.effects,
            finished = pruned.finished,
            days_dropped = pruned.days_dropped,
            days_created = pruned.days_created,
            without_window = ?pruned.without_window,
            "pruned"
        );
    }
    if !pruned.below_record.is_empty() {
        tracing::warn!(target: "idem", consumers = ?pruned.below_record, "the pruner's window is shorter than the recorded one");
    }
    if pruned.refused > 0 {
        // The database's error may quote a key, so log it only if keys may be shown.
        let refusal = pruned.refusal.as_deref().and_then(shown_error);
        tracing::warn!(target: "idem", claims = pruned.refused, refusal, "the database refuses to remove claims");
    }
}

#[cfg(feature = "tracing")]
fn log_failure(error: &PruneError) {
    let kind = match error {
        PruneError::Window(_) => "window",
        PruneError::Database(error) => ErrorFields::from_error(error).kind,
        PruneError::Archive(_) => "archive",
    };
    let transient = error.is_transient();
    let text = error.to_string();
    let error = if shows_keys() {
        Some(tracing::field::display(crate::util::redact::redact_urls(&text, &[])))
    } else {
        None
    };
    if transient {
        tracing::warn!(target: "idem", kind, transient, error, "pruning failed");
    } else {
        tracing::error!(target: "idem", kind, transient, error, "pruning failed");
    }
}
