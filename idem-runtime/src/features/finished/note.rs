//! The header by which a rerun marks the copies that it queues.

use serde::{Deserialize, Serialize};

use crate::util::decode::exact_header;

/// What a rerun has done to queue one message. Its times are in milliseconds since 1970, by the database's clock.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RerunNote {
    /// The `consumer` of the handler that is to run again.
    pub(crate) handler: String,
    pub(crate) digest: String,
    pub(crate) queued_at: i64,
    /// When the handler first ran for the message.
    pub(crate) first_run_at: i64,
    /// When the message was queued before that, if ever.
    pub(crate) earlier_rerun_at: Option<i64>,
    /// The claims that have to be restored if the copy is dropped.
    pub(crate) claims: Vec<RemovedClaim>,
}

/// A claim that a rerun has removed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct RemovedClaim {
    pub(crate) key: String,
    /// The days since 1970, for a claim in the table by days.
    pub(crate) day: Option<i64>,
    pub(crate) processed_at: i64,
}

impl RerunNote {
    /// The header's name. A consumer removes such headers from a message that arrives, so no producer can forge it.
    pub const HEADER: &str = "idem-origin-rerun";

    /// Reads the note, if these are the headers of a rerun for this handler.
    #[must_use]
    pub fn read(headers: &[(String, Vec<u8>)], handler: &str) -> Option<Self> {
        let note: Self = serde_json::from_slice(exact_header(headers, Self::HEADER)?).ok()?;
        (note.handler == handler).then_some(note)
    }

    /// When the handler first ran for the message.
    #[must_use]
    pub fn first_run_at(&self) -> i64 {
        self.first_run_at
    }
}
