//! Runs finished messages again for one handler.
//!
//! Messages are selected by the time of their claims. Each step removes some claims and queues a copy of their messages in one
//! transaction, and a copy that has run has a new claim. So the same period never selects a message twice.

mod apply;
mod candidates;
mod payloads;
mod plan;
mod releases;
mod select;
pub(super) mod undo;

pub use plan::{LeftOut, Payload, Rerun, RerunPlan};
