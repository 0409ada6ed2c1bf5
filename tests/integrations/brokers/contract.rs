//! What holds on every broker.

mod flow;
mod interruptions;
mod progress;
mod verdicts;

pub(crate) use flow::*;
pub(crate) use interruptions::*;
pub(crate) use progress::*;
pub(crate) use verdicts::*;
