//! What verdicts and the circuit breaker report to the features `metrics` and `tracing`.
#![cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(unused_variables, reason = "only the features use them")
)]

#[cfg(feature = "metrics")]
use crate::telemetry::catalog::{BREAKER_OPEN, VERDICTS};
#[cfg(feature = "metrics")]
use crate::telemetry::series::label;
#[cfg(feature = "metrics")]
use crate::telemetry::shares::{Combine, Share};
use crate::verdict::kind::Verdict;

pub(crate) fn verdict(consumer: &str, verdict: Verdict) {
    let name = match verdict {
        Verdict::Acknowledge { .. } => "acknowledge",
        Verdict::Redeliver { .. } => "redeliver",
        Verdict::DeadLetter { .. } => "dead_letter",
    };
    #[cfg(feature = "metrics")]
    VERDICTS
        .series(&[label(consumer), name, verdict.reason().name()])
        .counter()
        .increment(1);
}

/// Keeps the consumer's gauge at 1, even if another tenant's circuit closes meanwhile.
pub(crate) struct OpenCircuit {
    #[cfg(feature = "metrics")]
    share: Share,
}

pub(crate) fn circuit_opened(consumer: &str, error: &str) -> OpenCircuit {
    let open = OpenCircuit {
        #[cfg(feature = "metrics")]
        share: Share::new(BREAKER_OPEN.series(&[label(consumer)]).0),
    };
    #[cfg(feature = "metrics")]
    open.share.join(None, Combine::Highest, 1.0);
    #[cfg(feature = "tracing")]
    {
        let group = crate::verdict::group::id(error);
        let error = crate::telemetry::log::shown_error(error);
        tracing::warn!(target: "idem", consumer, group, error, handler = consumer, "outage began");
    }
    open
}

pub(crate) fn circuit_closed(consumer: &str, open: &OpenCircuit) {
    #[cfg(feature = "metrics")]
    open.share.set(0.0);
    #[cfg(feature = "tracing")]
    tracing::info!(target: "idem", consumer, handler = consumer, "outage ended");
}
