//! Deliveries without the attribute: the types behind [`claim`](crate::claim()), [`once`](crate::once()),
//! [`begin`](crate::begin()) and [`Batch`](crate::Batch).

// May import the foundations and `protocol`.

pub(crate) mod batch;
pub(crate) mod builder;
pub(crate) mod claim;
#[cfg(feature = "sea-orm")]
#[doc(hidden)]
pub mod detached;
mod executor;
pub(crate) mod fallback;
#[cfg(feature = "memory")]
pub(crate) mod memory;
pub(crate) mod once;
pub(crate) mod outcome;
pub(crate) mod outer;
#[cfg(feature = "outbox")]
pub(crate) mod publish;
pub(crate) mod retry;
pub(crate) mod savepoint;
pub(crate) mod tx;
pub(crate) mod worker;
pub(crate) mod workers;

pub use crate::delivery::batch::{BatchMessage, ClaimedBatch};
pub use crate::delivery::claim::{Claim, StoredValue};
pub use crate::delivery::once::AsyncFunc;
pub use crate::delivery::outer::{Outer, begin_with};
#[cfg(feature = "outbox")]
pub use crate::delivery::publish::OpenTransaction;
pub use crate::delivery::workers::Workers;
pub use crate::protocol::tenant::OfTenant;
