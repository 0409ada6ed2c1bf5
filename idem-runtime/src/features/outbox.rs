//! The outbox: events that commit with a delivery, and the relay that hands them to a broker.

mod causes;
pub(crate) mod changes;
pub(crate) mod checks;
mod connection;
pub(crate) mod entry;
pub(crate) mod filter;
mod outgoing;
mod prune;
mod publisher;
mod queries;
pub(crate) mod reach;
mod relay;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod telemetry;
pub(crate) mod unsent;

pub use crate::event::id::EventId;
pub use crate::event::wakeup::wake;
pub use crate::features::outbox::causes::Caused;
pub use crate::features::outbox::entry::{Entry, State};
pub use crate::features::outbox::filter::Filter;
pub use crate::features::outbox::outgoing::Outgoing;
pub use crate::features::outbox::publisher::{PublishError, Publisher};
pub use crate::features::outbox::relay::{DEFAULT_MAX_AGE, Relay};
pub use crate::features::outbox::status::{RANGES, Status};
