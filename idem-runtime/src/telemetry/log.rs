//! The span and the events of one delivery.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tracing::Span;
use tracing::field::{Empty, display};

use crate::error::Error;
use crate::telemetry::ending::{Ending, ErrorFields};
use crate::util::redact::{redact, redact_urls};

static SHOWS_KEYS: AtomicBool = AtomicBool::new(true);

/// Leaves message keys out of the library's spans and events, for the rest of the process. Call it at start-up if your
/// keys hold personal data or secrets.
///
/// Failure events then also omit the error's text, because a database may quote a key in it. This does not affect what
/// sqlx logs, or the errors that a delivery returns.
///
/// A service's health routes then hide their reasons too. [`hide_data`](crate::observe::hide_data) also covers the
/// console.
pub fn hide_keys() {
    SHOWS_KEYS.store(false, Ordering::Relaxed);
}

/// Whether logs may show message keys, which they may until [`hide_keys`] is called.
pub fn shows_keys() -> bool {
    SHOWS_KEYS.load(Ordering::Relaxed)
}

/// Returns what logs may show of an error's text.
pub(crate) fn shown_error(error: &str) -> Option<String> {
    shown_error_of(None, error)
}

/// Like [`shown_error`], for the error of the message with this key.
pub(crate) fn shown_error_of(key: Option<&str>, error: &str) -> Option<String> {
    shows_keys().then(|| redact(error, key.as_slice()))
}

/// The `tracing` span of one delivery, and what its failure event needs.
pub(crate) struct Log {
    pub(crate) span: Span,
    /// The consumer's name followed by the key, in one allocation. A failure event repeats both as its own fields,
    /// because a filter may let the event through although it disabled the span.
    names: String,
    /// The offset in `names` at which the key starts.
    key_at: usize,
    /// Whether a service logs this delivery's failure itself. The failure is then logged only at INFO here.
    pub(crate) is_detail: bool,
}

impl Log {
    pub(crate) fn new(consumer: Option<&str>, key: Option<&str>) -> Self {
        let key = if shows_keys() { key } else { None };
        let span = tracing::info_span!(target: "idem", "delivery", consumer, key, outcome = Empty, duration_ms = Empty);
        let consumer = consumer.unwrap_or_default();
        let key = key.unwrap_or_default();
        Self {
            span,
            names: [consumer, key].concat(),
            key_at: consumer.len(),
            is_detail: false,
        }
    }

    pub(crate) fn end(&self, ending: Ending, failure: Option<ErrorFields<'_>>, duration: Duration) {
        let outcome = ending.name();
        self.span.record("outcome", outcome);
        self.span.record("duration_ms", duration.as_secs_f64() * 1000.0);
        if let Some(failure) = failure {
            let consumer = self.names.get(..self.key_at).filter(|name| !name.is_empty());
            let key = self.names.get(self.key_at..).filter(|name| !name.is_empty());
            self.span.in_scope(|| failed(consumer, key, failure, self.is_detail));
        } else if !matches!(ending, Ending::Processed | Ending::Snoozed) {
            tracing::debug!(target: "idem", parent: &self.span, "{outcome} delivery: an earlier one has committed");
        }
    }
}

/// Logs a failure in the current span.
pub(crate) fn failed(consumer: Option<&str>, key: Option<&str>, failure: ErrorFields<'_>, is_detail: bool) {
    let ErrorFields {
        kind,
        transient,
        error,
        advice,
    } = failure;
    let text = error.filter(|_| shows_keys()).map(|error| match error {
        // These include an error of the user's, which may be of any length.
        Error::EffectFailed { .. } | Error::EffectUncertain { .. } => redact(&error.to_string(), key.as_slice()),
        _ => redact_urls(&error.to_string(), key.as_slice()).into_owned(),
    });
    let error = text.map(display);
    if is_detail {
        tracing::info!(target: "idem", consumer, key, kind, transient, error, advice, "delivery failed");
    } else if transient == Some(true) {
        tracing::warn!(target: "idem", consumer, key, kind, transient, error, advice, "delivery failed");
    } else {
        tracing::error!(target: "idem", consumer, key, kind, transient, error, advice, "delivery failed");
    }
}
