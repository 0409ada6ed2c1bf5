//! Keeps the messages that were dead-lettered, and replays or discards them.

pub(crate) mod backlog;
pub(crate) mod checks;
mod copies;
pub(crate) mod discard;
pub(crate) mod entry;
pub(crate) mod filter;
pub(crate) mod give_up;
pub(crate) mod jobs;
pub(crate) mod mark;
pub(crate) mod prune;
pub(crate) mod queries;
pub(crate) mod replayer;
pub(crate) mod table;
pub(crate) mod telemetry;
