//! Counts a handler's calls that will be repeated with a stored request, which a new release does not change.

use std::fmt;

use idem::Backend;

use crate::commands::action;
use crate::database::Database;
use crate::text;

pub(super) struct Repeats<'h> {
    handler: &'h str,
    /// `None` without a handler, or if the ledger is missing or may not be read.
    pub(super) calls: Option<u64>,
}

impl<'h> Repeats<'h> {
    pub(super) async fn count<DB: Backend>(database: &Database<DB>, handler: Option<&'h str>) -> Self {
        let Some(handler) = handler else {
            return Self {
                handler: "",
                calls: None,
            };
        };
        let calls = action::actions(database).calls_to_repeat(handler).await.ok();
        Self { handler, calls }
    }
}

/// Writes a note that starts with a line break, or nothing if there are no such calls.
impl fmt::Display for Repeats<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(calls @ 1..) = self.calls else {
            return Ok(());
        };
        f.write_str(&action::note(format_args!(
            "{} will be repeated with the stored request, whatever the release. If that is wrong, run `idem effects settle \
             --not-done --handler {} --status unanswered` while the handler is paused",
            text::count(calls, "unanswered call", "unanswered calls"),
            text::shown(self.handler)
        )))
    }
}
