//! The inbox: a durable queue in the database.
//!
//! It holds two kinds of rows. A *message* was sent to an inbox, and is for every handler that its type is routed to. A
//! *waiting copy* is for one handler, which could not process the message when it arrived.

pub(crate) mod announcements;
mod cancel;
pub(crate) mod checks;
mod counts;
mod entry;
mod ids;
pub(crate) mod notifications;
mod order;
pub(crate) mod queue;
mod ranges;
pub(crate) mod readers;
mod row;
mod search;
mod siblings;
mod sleepers;
mod statements;
mod store;
mod subscription;
mod ticks;
mod type_search;
mod wait;

pub use crate::features::inbox::entry::{Entry, Filter, Group, State};
pub use crate::features::inbox::queue::Queue;
#[doc(hidden)]
pub use crate::features::inbox::{
    announcements::listen,
    order::Occupied,
    row::{NewRow, Taken, lane},
    siblings::{HandlerOrder, Siblings},
    subscription::{Leased, Settled, Subscription},
    ticks::{Expression, Ticks},
    type_search::TypeGroup,
    wait::Wait,
};
#[doc(hidden)]
pub use crate::util::copies::{FirstCopy, held_up_by};
