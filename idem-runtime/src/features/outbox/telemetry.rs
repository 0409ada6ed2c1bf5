//! What the relay reports to the features `metrics` and `tracing`.
#![cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(unused_variables, reason = "only the features use them")
)]

use std::error::Error;
use std::time::Duration;

use crate::features::outbox::outgoing::Outgoing;
#[cfg(feature = "metrics")]
use crate::telemetry::catalog::{OUTBOX_AGE, OUTBOX_OLDEST, OUTBOX_SENDS, OUTBOX_STUCK};
#[cfg(feature = "tracing")]
use crate::telemetry::log::shown_error;
#[cfg(feature = "metrics")]
use crate::telemetry::shares::{Combine, PoolGauges};
#[cfg(feature = "metrics")]
use crate::{backend::Backend, features::outbox::connection::RelayConnection, features::outbox::status::Status};

fn ended(outcome: &'static str) {
    #[cfg(feature = "metrics")]
    OUTBOX_SENDS.series(&[outcome]).counter().increment(1);
}

pub(super) fn confirmed(age: Duration) {
    ended("confirmed");
    #[cfg(feature = "metrics")]
    OUTBOX_AGE.series(&[]).histogram().record(age);
}

pub(super) fn unavailable() {
    ended("unavailable");
}

pub(super) fn refused(event: &Outgoing, attempts: u32, is_dead: bool, error: &str) {
    ended(if is_dead { "given_up" } else { "refused" });
    #[cfg(feature = "tracing")]
    {
        let id = event.id();
        let topic = event.topic();
        let error = shown_error(error);
        if is_dead {
            tracing::error!(target: "idem", id, topic, attempts, error, "event given up");
        } else {
            tracing::warn!(target: "idem", id, topic, attempts, error, "event refused");
        }
    }
}

pub(super) fn relay_failed(error: &dyn Error) {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "idem", error = shown_error(&error.to_string()), "relaying failed");
}

pub(super) fn round_ended(cursor: i64, in_memory: usize) {
    #[cfg(feature = "tracing")]
    tracing::trace!(target: "idem", cursor, in_memory, "relay has read");
}

pub(super) fn found_by_sweep() {
    #[cfg(feature = "tracing")]
    tracing::warn!(target: "idem", "events found behind the relay's position");
}

#[cfg(feature = "metrics")]
pub(super) async fn measure<DB: Backend>(connection: &RelayConnection<'_, DB>) -> Result<(), crate::error::Error> {
    let select = Status::select(DB::SYNTAX);
    let count = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
    let gauges = PoolGauges::of(connection.pool);
    for status in connection.select("measure the table", &select, Status::read).await? {
        let oldest = status.oldest.unwrap_or_default();
        gauges.set(&OUTBOX_OLDEST.series(&[]), Combine::Highest, oldest);
        gauges.set(&OUTBOX_STUCK.series(&["refused"]), Combine::Sum, count(status.refused));
        gauges.set(&OUTBOX_STUCK.series(&["dead"]), Combine::Sum, count(status.dead));
    }
    Ok(())
}
