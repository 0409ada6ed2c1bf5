//! Deliveries without the attribute: the types behind [`claim`](crate::claim()), [`once`](crate::once()),
//! [`begin`](crate::begin()) and [`Batch`](crate::Batch).

pub(crate) mod batch;
pub(crate) mod claim;
pub(crate) mod once;
pub(crate) mod one;
pub(crate) mod one_by_one;
#[cfg(feature = "postgres")]
pub(crate) mod one_statement;
pub(crate) mod outcome;
pub(crate) mod outer;
#[cfg(feature = "outbox")]
pub(crate) mod publish;
pub(crate) mod retry;
pub(crate) mod savepoint;
pub(crate) mod tx;
pub(crate) mod worker;

pub use crate::protocol::tenant::OfTenant;
pub use batch::{BatchMessage, ClaimedBatch};
pub use claim::{Claim, StoredValue};
pub use once::AsyncFunc;
pub use outer::{Outer, begin_with};
#[cfg(feature = "outbox")]
pub use publish::OpenTransaction;
