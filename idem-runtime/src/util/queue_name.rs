//! Writes and reads the text that names a consumer's queue in the database, as in `kafka orders`.

use std::fmt;

/// The system of the inbox table.
pub const INBOX: &str = "idem_inbox";

/// Where a consumer's messages come from. Reports, pauses and declarations store it as one text, so that must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueName<'a> {
    /// The kind of broker, such as `kafka`.
    pub system: &'a str,
    /// The queue, topic or stream. It is empty for a custom broker, and for the one in memory.
    pub name: &'a str,
}

impl<'a> QueueName<'a> {
    /// Reads the stored text.
    #[must_use]
    pub fn read(text: &'a str) -> Self {
        let (system, name) = text.split_once(' ').unwrap_or((text, ""));
        Self { system, name }
    }

    /// Returns the inbox's name, or `None` for the queue of a broker.
    #[must_use]
    pub fn inbox(self) -> Option<&'a str> {
        (self.system == INBOX).then_some(self.name)
    }

    /// Whether the text tells this queue from others of the same system.
    #[cfg_attr(
        not(feature = "declarations"),
        allow(dead_code, reason = "declarations compare queues")
    )]
    pub(crate) fn is_named(self) -> bool {
        !self.name.is_empty()
    }
}

/// The stored text.
impl fmt::Display for QueueName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("{} {}", self.system, self.name).trim_end())
    }
}
