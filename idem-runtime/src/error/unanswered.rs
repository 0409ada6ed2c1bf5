//! Recognises the errors of HTTP clients for a request that got no answer, where they contain no I/O error.
//!
//! idem depends on none of these crates, and has to know each version that an application may use. So it goes by what
//! they print. The suite `failures` provokes the errors with the real client, to notice if that changes.

use std::error::Error as StdError;

/// How an error's `Display` and its `Debug` begin.
const TEXTS: &[(&str, &str)] = &[
    // reqwest's timeouts.
    ("operation timed out", "TimedOut"),
    // hyper's errors for a connection that closed after the request was sent, or before.
    ("connection closed before message completed", "hyper::Error("),
    ("operation was canceled", "hyper::Error("),
    ("channel closed", "hyper::Error("),
    // h2's errors for a peer that ends the stream, or the connection.
    ("stream error received: ", "Error { kind: Reset("),
    ("connection error received: ", "Error { kind: GoAway("),
];

/// Whether a request has timed out, or its peer has hung up. The peer may have acted on it.
pub(super) fn is_unanswered(link: &(dyn StdError + 'static)) -> bool {
    let text = link.to_string();
    let fits = |(display, debug): &(&str, &str)| text.starts_with(display) && format!("{link:?}").starts_with(debug);
    TEXTS.iter().any(fits)
}
