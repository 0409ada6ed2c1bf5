//! The two ends of a dead letter: it is replayed, or discarded. Either changes the letter and its claims in one
//! transaction, and locks the letter first. Several letters may share a claim, which then has a tombstone for each.

pub(crate) mod claim;
pub(crate) mod discard;
pub(crate) mod headers;
pub(crate) mod locked;
pub(crate) mod progress;
pub(crate) mod replay;
