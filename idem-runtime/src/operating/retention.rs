//! How long claims are kept, and what removes them.

pub(crate) mod index;
pub(crate) mod pruner;
pub(crate) mod recorded;
pub(crate) mod search_path;
mod telemetry;

pub use crate::backend::prune::report::{Due, Pruned};
#[cfg(feature = "postgres")]
pub use crate::databases::postgres::partitions::{DayTable, Days};
pub use crate::features::archive::Archive;
pub use crate::features::pruning::PruneError;
pub use crate::operating::retention::pruner::Pruner;
pub use crate::registry::retain::{InvalidRetain, Retain};
pub use crate::registry::windows::{InvalidWindow, Windows};
pub use crate::registry::{Handler, handlers};
