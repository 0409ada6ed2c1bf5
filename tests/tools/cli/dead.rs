//! Dead letters, which the library writes and replays as it does in a program.

mod changing;
mod effects;
pub(crate) mod program;
mod pruning;
mod reading;
mod states;
mod thousand;
