//! Counts the attempts of a message and notices crashes. A message that was running when a process died is a *suspect*:
//! its next delivery runs while no other runs in that process, so that another crash can be blamed on it.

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
