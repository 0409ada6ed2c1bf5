//! Replays or discards a dead letter. Both operations lock the dead letter's row first, and change that row and the
//! message's claims in one transaction.
//!
//! Each claim of a dead-lettered message carries a *tombstone*, a marker that keeps late redeliveries of the message
//! from running. Several dead letters may share a claim, which then has a tombstone for each.

pub(crate) mod discard;
pub(crate) mod locked;
pub(crate) mod progress;
pub(crate) mod replay;
