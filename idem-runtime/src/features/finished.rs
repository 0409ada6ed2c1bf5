//! The messages that a service has finished, which it keeps so that operators can trace them and run them again.
//!
//! Rows are only ever added, and a second delivery adds none that the first has written. Each row knows when it expires, so any
//! pruner can remove it.

pub(crate) mod call;
#[cfg(all(feature = "effects", feature = "outbox"))]
pub(crate) mod entry;
pub(crate) mod prune;
#[cfg(feature = "outbox")]
pub(crate) mod row;
#[cfg(feature = "outbox")]
pub(crate) mod table;
