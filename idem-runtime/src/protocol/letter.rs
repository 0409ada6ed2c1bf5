//! Ends a dead letter, by replaying or by discarding it. Both lock the letter first, and change it and its claims in
//! one transaction. A letter marks each of its claims with a *tombstone*, which stops late copies of the message.
//! Several letters may share a claim, which then has a tombstone for each.

pub(crate) mod discard;
pub(crate) mod locked;
pub(crate) mod progress;
pub(crate) mod replay;
