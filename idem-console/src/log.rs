//! Logs each change that is made through the console.

use std::fmt;
use std::io::Write as _;
use std::sync::Arc;

use tracing::Level;

/// A change that someone has made through the console. It holds no payload, and no key of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The name from your [login](crate::Access::login), or `token`.
    pub who: String,
    /// What was done, such as `dropped 3 dead letters (ids 4, 7, 9)`.
    pub what: String,
}

/// One line, without control characters.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::text::visible(&format!("{}: {}", self.who, self.what)).replace('\n', "\\n"))
    }
}

type Listener = dyn Fn(&Change) + Send + Sync;

#[derive(Clone, Default)]
pub(crate) struct Log(pub(crate) Option<Arc<Listener>>);

impl Log {
    pub(crate) fn write(&self, who: &str, what: String) {
        let who = who.to_owned();
        let change = Change { who, what };
        tracing::info!(target: "idem", who = change.who, what = change.what, "a change was made in the console");
        match &self.0 {
            Some(listener) => listener(&change),
            None if tracing::enabled!(target: "idem", Level::INFO) => {}
            // Fall back to stderr, so that a program without a subscriber still keeps a record.
            None => drop(writeln!(std::io::stderr(), "idem console: {change}")),
        }
    }
}
