//! What idem's other crates use of the runtime, and users do not.
//!
//! A hidden item in a documented module would collide with a user's own name under a glob import, so it goes here.

pub use crate::backend::probe::Blocker;
pub use crate::features::health::timeouts::{timeout_error, timeout_remedy};
#[cfg(feature = "outbox")]
pub use crate::features::replicas::web_routes::routes_of_newer_web_processes;
#[cfg(feature = "outbox")]
pub use crate::features::replicas::{
    handler_sources::HandlerSources, senders::UnroutedSender, shared_sources::SharedSource,
};
pub use crate::protocol::watchdog::LockWaits;
#[cfg(feature = "metrics")]
pub use crate::telemetry::shares::{Combine, PoolGauges, Share};
pub use crate::util::queue_name::{INBOX, QueueName};
pub use crate::verdict::unrouted::unrouted_error;
