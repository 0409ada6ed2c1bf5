//! What all background work shares: its loop, its deadlines, its poll while it is idle, and the lease that lets one
//! process work at a time.

pub(crate) mod lease;
pub(crate) mod poll;
pub(crate) mod schedule;
pub(crate) mod supervisor;
pub(crate) mod turns;
