//! Decides the *verdict* after a delivery: whether the broker is told to acknowledge, retry or dead-letter the message.
//! Nothing here needs a database.

pub(crate) mod admission;
pub(crate) mod blame;
pub(crate) mod breaker;
pub(crate) mod circuit;
pub(crate) mod group;
pub(crate) mod http_trail;
pub(crate) mod judge;
pub(crate) mod kind;
pub(crate) mod moment;
pub(crate) mod new_group;
pub(crate) mod policy;
pub(crate) mod received;
pub(crate) mod settings;
#[cfg(test)]
mod simulation;
pub(crate) mod telemetry;
pub(crate) mod timeout;
pub(crate) mod trail;
pub(crate) mod unrouted;
