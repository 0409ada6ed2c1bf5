//! What dead letters report to the features `metrics` and `tracing`.
#![cfg_attr(
    not(all(feature = "metrics", feature = "tracing")),
    allow(unused_variables, reason = "only the features use them")
)]

use crate::error::Error;
use crate::protocol::request::MessageRequest;
#[cfg(feature = "metrics")]
use crate::telemetry::{
    catalog::{LETTER_GROUPS, LETTERS_KEPT, LETTERS_STORED, REPLAYS},
    series::label,
    shares::{Combine, PoolGauges},
};
#[cfg(feature = "tracing")]
use crate::telemetry::{
    ending::ErrorFields,
    log::{shown_error, shown_error_of, shows_keys},
};
use crate::verdict::new_group::FirstLetter;

/// Returns a key, unless the program hides keys from its logs.
#[cfg(feature = "tracing")]
pub(crate) fn shown(text: &str) -> Option<&str> {
    if shows_keys() && !text.is_empty() {
        Some(text)
    } else {
        None
    }
}

/// Counts and logs a new dead letter. `is_detail` means that a `Service` logs the dead letter too, so this event only
/// has the level `info`.
pub(crate) fn given_up(
    message: &MessageRequest<'_>,
    letter: &FirstLetter<'_>,
    reason: &'static str,
    attempts: u32,
    is_detail: bool,
) {
    let id = letter.id;
    let consumer = letter.consumer;
    let group = letter.group;
    let error = letter.error;
    #[cfg(feature = "metrics")]
    LETTERS_STORED.series(&[label(consumer), reason]).counter().increment(1);
    #[cfg(feature = "tracing")]
    {
        let key = shown(message.name());
        let error = shown_error_of(key, error);
        if is_detail {
            tracing::info!(target: "idem", consumer, key, letter = id, group, reason, attempts, error, "message given up");
        } else {
            tracing::error!(target: "idem", consumer, key, letter = id, group, reason, attempts, error, "message given up");
        }
    }
}

pub(crate) fn new_group(message: &MessageRequest<'_>, letter: &FirstLetter<'_>, is_detail: bool) {
    let id = letter.id;
    let consumer = letter.consumer;
    let group = letter.group;
    let error = letter.error;
    #[cfg(feature = "metrics")]
    LETTER_GROUPS.series(&[label(consumer)]).counter().increment(1);
    #[cfg(feature = "tracing")]
    {
        let error = shown_error_of(Some(message.name()), error);
        if is_detail {
            tracing::info!(target: "idem", consumer, letter = id, group, error, "new group of letters");
        } else {
            tracing::warn!(target: "idem", consumer, letter = id, group, error, "new group of letters");
        }
    }
}

pub(crate) fn replayed(consumer: &str, letter: i64, outcome: &'static str, error: Option<&str>) {
    #[cfg(feature = "metrics")]
    REPLAYS.series(&[label(consumer), outcome]).counter().increment(1);
    #[cfg(feature = "tracing")]
    tracing::info!(target: "idem", consumer, letter, outcome, error = error.and_then(shown_error), handler = consumer, "replay ended");
}

pub(crate) fn replayer_failed(error: &Error) {
    #[cfg(feature = "tracing")]
    {
        let kind = ErrorFields::from_error(error).kind;
        let error = error.to_string();
        tracing::warn!(target: "idem", kind, error = shown_error(&error), "replaying failed");
    }
}

/// Counts each consumer's dead letters by state, in one round trip. Returns the total.
#[cfg(feature = "metrics")]
pub(crate) async fn measure<DB: crate::backend::Backend>(
    pool: &sqlx::Pool<DB>,
    consumers: &[String],
) -> Result<u64, Error> {
    const STATES: [&str; 3] = ["dead", "waiting", "replay"];
    let counts = STATES
        .map(|state| format!("count(CASE WHEN state = '{state}' THEN 1 END)"))
        .join(", ");
    let select = |consumer: &String| {
        let name = DB::SYNTAX.literal(consumer);
        format!("SELECT {counts}, count(*) FROM idem_dead_letters WHERE consumer = {name}")
    };

    let selects: Vec<String> = consumers.iter().map(select).collect();
    if selects.is_empty() {
        return Ok(0);
    }

    let rows = crate::protocol::autonomous::run_on(pool, &selects.join("; "))
        .await?
        .rows;
    let gauges = PoolGauges::of(pool);
    let mut total = 0;
    for (row, consumer) in rows.iter().zip(consumers) {
        total += u64::from(row.count(STATES.len()).map_err(Error::at_letters)?);
        for (column, state) in STATES.into_iter().enumerate() {
            let letters = row.count(column).map_err(Error::at_letters)?;
            gauges.set(&LETTERS_KEPT.series(&[label(consumer), state]), Combine::Sum, letters);
        }
    }
    Ok(total)
}
