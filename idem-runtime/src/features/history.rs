//! The history: an audit log of who changed a dead letter, an effect, an event or a claim, and what the change
//! replaced.
//!
//! The table is optional, so everything here also works if it is missing, or if the user has no right to it.
#![cfg_attr(
    not(all(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "the operators' actions need both features")
)]

pub(crate) mod entry;
pub(crate) mod prune;
pub(crate) mod recorder;
