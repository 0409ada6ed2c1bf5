//! Counts the attempts of a message and notices crashes. A *suspect*, a message that was running when a process died,
//! runs alone the next time.

pub(crate) mod alone;
pub(crate) mod attempt;
mod batch;
pub(crate) mod entry;
mod journal;
mod last_error;
pub(crate) mod prune;
pub(crate) mod queries;
pub(crate) mod run;
pub(crate) mod second;
pub(crate) mod starts;
mod telemetry;
