//! Formats one recorded call to an external API, as text and as JSON.

use std::fmt::Write as _;

use idem::effects::{Entry, Status};
use serde::Serialize;

use crate::{terminal, text};

/// How much of a request or result the text shows.
const WIDTH: usize = 1000;

#[derive(Serialize)]
pub(crate) struct EntryJson<'e> {
    key: String,
    consumer: &'e str,
    message: &'e str,
    effect: &'e str,
    status: String,
    first_at: String,
    /// JSON in a string, like `result`, so that no number is rounded.
    request: &'e str,
    result: Option<&'e str>,
    error: Option<&'e str>,
}

impl<'e> From<&'e Entry> for EntryJson<'e> {
    fn from(entry: &'e Entry) -> Self {
        Self {
            key: entry.key.to_string(),
            consumer: &entry.consumer,
            message: &entry.message,
            effect: &entry.effect,
            status: entry.status.to_string(),
            first_at: text::rfc3339(entry.first_at),
            request: &entry.request,
            result: entry.result.as_deref(),
            error: entry.error.as_deref(),
        }
    }
}

pub(super) fn describe(entry: &Entry) -> String {
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        writeln!(out, "{name:<9} {}", terminal::clip(&text::shown(value), WIDTH)).ok();
    };

    line("key", &entry.key.to_string());
    line("as UUID", &entry.key.uuid());
    line("consumer", &entry.consumer);
    line("message", &entry.message);
    line("effect", &entry.effect);
    line("status", &status(entry));
    line("started", &text::time(&text::rfc3339(entry.first_at)));
    line("request", &entry.request);
    for (name, value) in [("result", &entry.result), ("error", &entry.error)] {
        if let Some(value) = value {
            line(name, value);
        }
    }
    out
}

/// The status with its meaning.
fn status(entry: &Entry) -> String {
    let status = entry.status;
    let meaning = match status {
        Status::Unanswered if entry.is_for_request => {
            "the effect may have happened, and is retried only if the client repeats its request"
        }
        Status::Stranded if entry.is_for_request => "the effect happened, but its request has to be repeated",
        Status::InFlight => "a worker is calling the provider, or has just received the result",
        Status::Unanswered => "the next delivery repeats the call with the same idempotency key",
        Status::Stranded => "the effect happened, but its message has not been processed",
        Status::NotDone => "the next delivery calls the provider again",
        Status::Applied => "its message has been processed",
        Status::Replaced => "a newer idempotency key has replaced this one",
        _ => "the effect may have happened; check with the provider, then settle it",
    };

    format!("{status} ({meaning})")
}
