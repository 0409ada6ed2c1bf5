//! The outbox: events that commit with a delivery, and the relay that hands them to a broker.

mod entry;
mod filter;
mod notify;
mod outgoing;
mod publisher;
mod relay;
pub(crate) mod status;
pub(crate) mod table;
mod trace;

pub use crate::event::bell::wake;
pub use crate::event::id::EventId;
pub use entry::{Entry, State};
pub use filter::Filter;
pub use outgoing::Outgoing;
pub use publisher::{PublishError, Publisher};
pub use relay::{DEFAULT_MAX_AGE, Relay};
pub use status::{RANGES, Status};
