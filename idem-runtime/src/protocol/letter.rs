//! Replays a dead letter. A replay locks the dead letter's row first, and changes that row and the message's claims in
//! one transaction.
//!
//! Each claim of a dead-lettered message carries a *tombstone*, a marker that keeps late redeliveries of the message
//! from running. Several dead letters may share a claim, which then has a tombstone for each.

pub(crate) mod locked;
pub(crate) mod progress;
pub(crate) mod replay;
