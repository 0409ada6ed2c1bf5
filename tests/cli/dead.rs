//! Dead letters, which the library writes and replays as it does in a program.

#[path = "dead/changing.rs"]
mod changing;
#[path = "dead/effects.rs"]
mod effects;
#[path = "dead/program.rs"]
pub(crate) mod program;
#[path = "dead/pruning.rs"]
mod pruning;
#[path = "dead/reading.rs"]
mod reading;
#[path = "dead/states.rs"]
mod states;
#[path = "dead/thousand.rs"]
mod thousand;
