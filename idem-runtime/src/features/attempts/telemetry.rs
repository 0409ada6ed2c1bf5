//! What attempts report to the features `metrics` and `tracing`.
#![cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(unused_variables, reason = "only the features use them")
)]

use crate::error::Error;
use crate::protocol::request::MessageRequest;
#[cfg(feature = "metrics")]
use crate::telemetry::{catalog::ATTEMPTS, series::label};
#[cfg(feature = "tracing")]
use crate::{
    features::dead_letters::telemetry::shown,
    telemetry::{ending::ErrorFields, log::shown_error_of},
};

pub(crate) fn charged(message: &MessageRequest<'_>, charge: i64, attempts: u32, limit: u32) {
    let consumer = message.consumer;
    let kind = if charge > 0 { "failed" } else { "given_back" };
    if charge != 0 {
        count(consumer, kind, charge.unsigned_abs());
        #[cfg(feature = "tracing")]
        tracing::info!(target: "idem", consumer, key = shown(message.name()), kind, attempts, limit, "attempts changed");
    }
}

pub(crate) fn runs_alone(message: &MessageRequest<'_>, crashes: u32) {
    let consumer = message.consumer;
    count(consumer, "alone", 1);
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "idem", consumer, key = shown(message.name()), crashes, handler = consumer, "suspect runs alone");
}

pub(crate) fn not_recorded(message: &MessageRequest<'_>, error: &Error) {
    let consumer = message.consumer;
    count(consumer, "not_recorded", 1);
    #[cfg(feature = "tracing")]
    {
        let key = shown(message.name());
        let kind = ErrorFields::from_error(error).kind;
        let error = error.to_string();
        tracing::error!(target: "idem", consumer, key, kind, error = shown_error_of(key, &error), handler = consumer, "failure not recorded");
    }
}

fn count(consumer: &str, kind: &'static str, attempts: u64) {
    #[cfg(feature = "metrics")]
    ATTEMPTS.series(&[label(consumer), kind]).counter().increment(attempts);
}
