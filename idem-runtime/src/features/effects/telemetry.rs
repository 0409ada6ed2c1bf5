//! What effects report to the features `metrics` and `tracing`.
#![cfg_attr(
    not(feature = "tracing"),
    allow(unused_variables, reason = "only the features use them")
)]

use std::time::Instant;

use crate::features::effects::effect::{Answer, Found, Kind};
use crate::features::effects::key::EffectKey;
#[cfg(feature = "metrics")]
use crate::telemetry::{catalog::EFFECT_DURATION, series::label};

pub(crate) fn called<T>(consumer: &str, effect: &str, key: EffectKey, answer: &Answer<T>, started: Instant) {
    let outcome = match answer.as_ref().map_err(|failed| failed.kind) {
        Ok(_) => "done",
        Err(Kind::Unknown) => "unknown",
        Err(Kind::Rejected) => "rejected",
        Err(Kind::Declined) => "declined",
        Err(Kind::Indeterminate) => "indeterminate",
    };
    report(consumer, effect, key, "call", outcome, started);
}

pub(crate) fn found<T>(consumer: &str, effect: &str, key: EffectKey, found: &Answer<Found<T>>, started: Instant) {
    let outcome = match found {
        Ok(Found::Done(_)) => "done",
        Ok(Found::Never) => "never",
        Ok(Found::NotSeen) => "not_seen",
        Err(_) => "unknown",
    };
    report(consumer, effect, key, "find", outcome, started);
}

fn report(
    consumer: &str,
    effect: &str,
    key: EffectKey,
    operation: &'static str,
    outcome: &'static str,
    started: Instant,
) {
    let duration = started.elapsed();
    #[cfg(feature = "metrics")]
    EFFECT_DURATION
        .series(&[label(consumer), operation, outcome])
        .histogram()
        .record(duration);
    #[cfg(feature = "tracing")]
    {
        let duration_ms = duration.as_secs_f64() * 1000.0;
        tracing::debug!(target: "idem", consumer, effect, effect_key = %key, operation, outcome, duration_ms, "provider asked");
    }
}
