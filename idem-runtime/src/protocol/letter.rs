//! The two ends of a dead letter: it is replayed, or discarded. Either changes the letter and its claim in one
//! transaction, and locks the letter first.

pub(crate) mod claim;
pub(crate) mod discard;
pub(crate) mod headers;
pub(crate) mod locked;
pub(crate) mod progress;
pub(crate) mod replay;
