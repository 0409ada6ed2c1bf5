//! Writes warnings and errors to `tracing`, or to stderr if no subscriber would show them.

use std::io::Write as _;
use std::time::Duration;

use idem::internal::{describe, redact, redact_urls};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Logs an event through `tracing`, or to stderr if no subscriber would show it. Takes a level, a message, and the
/// variables that become the event's fields under their own names.
macro_rules! announce {
    ($level:ident, $message:literal $(, $field:ident)*) => {{
        tracing::event!(target: "idem", tracing::Level::$level, $($field,)* $message);
        if !tracing::event_enabled!(target: "idem", tracing::Level::$level) {
            // Format the fields with `{:?}`, which escapes control characters. A field may quote a message, whose
            // sender could otherwise control the terminal.
            $crate::log::to_stderr(&format_args!(concat!($message $(, " ", stringify!($field), "={:?}")*) $(, $field)*));
        }
    }};
}

pub(crate) use announce;

pub(crate) fn to_stderr(text: &dyn std::fmt::Display) {
    // Use `writeln!` and ignore its error, because `eprintln!` would panic if stderr is closed.
    writeln!(std::io::stderr(), "idem: {text}").ok();
}

/// Prepares text that may quote a message for the log: returns its first 1,000 bytes, or `(hidden)` if the program
/// keeps such data out of its logs.
pub(crate) fn shown(text: &str) -> &str {
    if !idem::internal::shows_keys() {
        return "(hidden)";
    }
    &text[..text.floor_char_boundary(1000)]
}

/// Like [`shown`], for an error. It also cuts the secrets from URLs, unless those are part of a `public` text.
pub(crate) fn shown_error(error: &str, public: &[&str]) -> String {
    if !idem::internal::shows_keys() {
        return "(hidden)".into();
    }
    redact(error, public)
}

/// Prepares one of the loop's own errors for the log. Such errors rarely quote a message, so they are hidden only if
/// the program hides all data.
pub(crate) fn loop_error(error: &str, public: &[&str]) -> String {
    if idem::observe::hides_data() {
        return "(hidden)".into();
    }
    redact(error, public)
}

/// Describes an error of the start for the log, at any length. Only its causes can be foreign, so its own text stays whole.
pub(crate) fn start_error(error: &(dyn std::error::Error + 'static)) -> String {
    redact_urls(&describe(error), &[&error.to_string()]).into_owned()
}

/// How many failures are logged in one period.
const MOST_FAILURES: u32 = 10;
const PERIOD: Duration = Duration::from_secs(10);

/// Logs the failures of handlers, at a bounded rate.
#[derive(Default)]
pub(crate) struct FailureLog {
    retries: Limiter,
    /// Dead letters have their own limit, so that a flood of retries cannot hide one.
    letters: Limiter,
}

/// Bounds the rate of one kind of line in the log.
#[derive(Default)]
pub(crate) struct Limiter(Mutex<Allowance>);

#[derive(Default)]
struct Allowance {
    period_ends: Option<Instant>,
    logged: u32,
    /// The failures that were not logged since the last one that was.
    omitted: u64,
}

/// A failure of one message.
#[derive(Clone, Copy)]
pub(crate) struct Failure<'a> {
    /// The handler's `consumer` or, if the message has reached no routed handler, the loop's name.
    pub(crate) consumer: &'a str,
    /// The handler's `consumer`, or else empty.
    pub(crate) handler: &'a str,
    pub(crate) id: &'a str,
    /// The key that `idem show` takes, or empty if no handler got as far as its claim.
    pub(crate) key: &'a str,
    pub(crate) error: &'a str,
}

impl FailureLog {
    /// Logs a failed attempt as a warning, unless the rate limit is reached. `next` says what happens to the message
    /// `after` that time.
    pub(crate) fn write(&self, failure: Failure<'_>, next: &str, attempt: u32, after: Duration) {
        if let Some(omitted) = self.retries.admit() {
            let Failure { consumer, handler, .. } = failure;
            let id = shown(failure.id);
            let key = shown(failure.key);
            let error = &*shown_error(failure.error, &[id, key]);
            let rounded = Duration::from_secs(after.saturating_add(Duration::from_millis(500)).as_secs());
            let retry_in = idem::internal::duration::write(rounded);
            announce!(
                WARN,
                "a message has failed",
                consumer,
                id,
                error,
                next,
                omitted,
                handler,
                attempt,
                retry_in,
                key
            );
        }
    }

    /// Like [`write`](Self::write), for a message that is a dead letter. `show` is the command that shows it.
    pub(crate) fn write_letter(&self, failure: Failure<'_>, next: &str, show: &str, advice: Option<&str>) {
        if let Some(omitted) = self.letters.admit() {
            let Failure { consumer, handler, .. } = failure;
            let id = shown(failure.id);
            let key = shown(failure.key);
            let error = &*shown_error(failure.error, &[id, key]);
            // The error's text may already end with the advice.
            if let Some(advice) = advice.filter(|advice| !error.contains(advice)) {
                announce!(
                    ERROR,
                    "a message has failed",
                    consumer,
                    id,
                    error,
                    next,
                    show,
                    omitted,
                    handler,
                    advice,
                    key
                );
            } else {
                announce!(
                    ERROR,
                    "a message has failed",
                    consumer,
                    id,
                    error,
                    next,
                    show,
                    omitted,
                    handler,
                    key
                );
            }
        }
    }
}

impl Failure<'_> {
    /// The command that shows the message's dead letter. `letter` is its id, if that is known, and `key` finds it otherwise.
    pub(crate) fn show_letter(&self, letter: Option<i64>, key: &str) -> String {
        if let Some(letter) = letter {
            return format!("idem dead show {letter}");
        }
        let mut command = "idem dead list".to_owned();
        command.extend(filter("handler", self.consumer));
        if shown(key) == key && !key.starts_with('|') {
            command.extend(filter("key", key));
        }
        command
    }

    /// The command that shows who dropped the message's dead letter.
    pub(crate) fn show_drop(&self) -> String {
        match quoted(self.key).filter(|_| shown(self.key) == self.key && !self.key.starts_with('-')) {
            Some(key) => format!("idem history {key}"),
            None => "idem history".to_owned(),
        }
    }
}

fn filter(option: &str, value: &str) -> Option<String> {
    quoted(value).map(|value| format!(" --{option}={value}"))
}

/// Formats a value so that it is safe to paste into a shell. Returns `None` if the value is empty or has
/// characters that the log would escape, since a producer may have chosen it.
fn quoted(value: &str) -> Option<String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/@".contains(c);
    let is_quotable = |c: char| c.escape_debug().len() == 1;
    if value.is_empty() || !value.chars().all(is_quotable) {
        None
    } else if value.chars().all(is_plain) {
        Some(value.to_owned())
    } else {
        Some(format!("'{value}'"))
    }
}

impl Limiter {
    /// Returns how many failures were omitted before this one, or `None` if this one has to be omitted too.
    pub(crate) fn admit(&self) -> Option<u64> {
        let mut allowance = self.0.lock();
        let now = Instant::now();
        if allowance.period_ends.is_none_or(|end| now >= end) {
            allowance.period_ends = Some(now + PERIOD);
            allowance.logged = 0;
        }
        if allowance.logged == MOST_FAILURES {
            allowance.omitted += 1;
            return None;
        }
        allowance.logged += 1;
        Some(std::mem::take(&mut allowance.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_beyond_the_first_ten_in_a_period_are_counted_instead_of_logged() {
        let log = Limiter::default();
        assert_eq!((0..1000).filter_map(|_| log.admit()).count(), 10);
        tokio::time::advance(PERIOD).await;
        assert_eq!([log.admit(), log.admit()], [Some(990), Some(0)]);
    }
}
