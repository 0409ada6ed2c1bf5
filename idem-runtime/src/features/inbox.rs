//! The inbox: a durable queue in the database.
//!
//! It holds two kinds of rows. A *message* was sent to an inbox, and is for every handler that its type is routed to. A
//! *waiting copy* is for one handler, which could not process the message when it arrived.

pub(crate) mod announcements;
pub(crate) mod caller;
mod cancel;
pub(crate) mod checks;
mod counts;
mod entry;
mod ids;
pub(crate) mod lists;
mod migrations;
pub(crate) mod notifications;
pub(crate) mod obstacles;
pub(crate) mod order;
pub(crate) mod queue;
pub(crate) mod ranges;
pub(crate) mod readers;
pub(crate) mod row;
mod search;
pub(crate) mod siblings;
mod sleepers;
mod statements;
mod store;
pub(crate) mod subscription;
pub(crate) mod ticks;
pub(crate) mod timers;
pub(crate) mod type_search;
mod upgrade_check;
pub(crate) mod wait;

pub use crate::features::inbox::entry::{Entry, Filter, Group, State};
pub use crate::features::inbox::queue::Queue;
