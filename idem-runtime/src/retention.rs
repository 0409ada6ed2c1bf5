//! How long claims are kept, and what removes them.

pub(crate) mod index;
pub(crate) mod pruner;
pub(crate) mod recorded;
pub(crate) mod search_path;
mod telemetry;

pub use crate::archive::Archive;
pub use crate::backend::prune::report::{Due, Pruned};
#[cfg(feature = "postgres")]
pub use crate::postgres::partitions::{DayTable, Days};
pub use crate::pruning::PruneError;
pub use crate::registry::retain::{InvalidRetain, Retain};
pub use crate::registry::windows::{InvalidWindow, Windows};
pub use crate::registry::{Handler, handlers};
pub use crate::retention::pruner::Pruner;
