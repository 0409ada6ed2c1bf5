//! The messages that a service has finished, which it keeps so that operators can trace them and run them again.
//!
//! A second delivery adds no row that the first has written, but each rerun adds its own. Each row knows when it expires, so any
//! pruner can remove it.

pub(crate) mod call;
#[cfg(all(feature = "effects", feature = "outbox"))]
pub(crate) mod cancellation;
#[cfg(all(feature = "effects", feature = "outbox"))]
pub(crate) mod entry;
#[cfg(feature = "outbox")]
pub(crate) mod note;
pub(crate) mod prune;
#[cfg(feature = "outbox")]
pub(crate) mod release;
#[cfg(feature = "outbox")]
pub(crate) mod row;
#[cfg(feature = "outbox")]
pub(crate) mod table;
