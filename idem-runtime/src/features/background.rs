//! What all background work shares: its loop, its deadlines, its poll while it is idle, and the lease that lets one
//! process work at a time.

pub(crate) mod lease;
#[cfg(feature = "declarations")]
pub(crate) mod owner_watch;
pub(crate) mod poll;
pub(crate) mod rate;
pub(crate) mod schedule;
pub(crate) mod supervisor;
