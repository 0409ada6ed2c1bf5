//! Recognises a call that exceeded its handler's `timeout` by its error's text, which is all that the inbox stores.

use std::time::Duration;

const CANCELLED: &str = "the handler was cancelled after its timeout";

/// The error of a call that took longer than this.
#[must_use]
pub fn timeout_error(timeout: Duration) -> String {
    format!("{CANCELLED} of {timeout:?}")
}

/// Returns what to do if a run of failures that looks like an outage has such an error.
#[must_use]
pub fn timeout_remedy(error: &str) -> Option<&'static str> {
    let remedy = "check whether the handler's calls wait for a lock; if they simply need longer, raise its `timeout`";
    error.contains(CANCELLED).then_some(remedy)
}
