//! Decides whether a consumer is healthy, and whether one of its handlers needs a person.
//!
//! Most parts of a consumer only describe their waiting work as a [`wait::Wait`]: the handler,
//! why it waits, since when, and until when that is expected. [`progress`] does so for the messages in the process.
//! Handlers' queues, calls and outages, and the brokers' faults, are each a [`wait::Source`].
//!
//! Whenever the health is read, [`status`] collects those waits into a snapshot, and the pure function [`judge::judge`]
//! compares it with the thresholds in `idem::health::thresholds`. So work that hangs need not do anything to be found,
//! and no alarm has to be taken back.
//!
//! The inbox's session and Kafka decide for themselves when a locked row or a blocked partition has lasted too long. They
//! report it as a fault, which is a stall until they withdraw it.

pub(crate) mod blocking;
pub(crate) mod finding;
mod judge;
pub(crate) mod meters;
pub(crate) mod progress;
pub(crate) mod status;
pub(crate) mod wait;
