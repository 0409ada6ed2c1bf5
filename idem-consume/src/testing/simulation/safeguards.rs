//! The mechanisms on which the consumer's guarantees depend. A test disables each one, to show that the simulation
//! would notice.

use std::time::Duration;

use crate::delivery::decide::LONG_WAIT;
use crate::delivery::settlement::DEADLINE;

pub(super) const BUDGET: usize = 4000;
pub(super) const STALL_AFTER: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "each is one mechanism")]
pub(super) struct Safeguards {
    pub(super) deadline: Duration,
    pub(super) long_wait: Duration,
    pub(super) budget: usize,
    pub(super) stall_after: Duration,
    /// Whether the database keeps a message that is stored for a handler to process later.
    pub(super) stores_messages: bool,
    /// Whether the inbox takes the messages of a handler that is only busy.
    pub(super) stores_backlog: bool,
    /// Whether a delivery finds out that an earlier message with its key is waiting in the inbox.
    pub(super) finds_copies: bool,
    /// Whether the copy of a message without a key finds the other copies of that message.
    pub(super) finds_siblings: bool,
    /// Whether a delivery also finds the earlier messages with its key that wait for other handlers.
    pub(super) searches_lanes: bool,
    /// Whether a timer waits for the copies of earlier messages before it starts.
    pub(super) holds_timers: bool,
}

pub(super) const SHIPPED: Safeguards = Safeguards {
    deadline: DEADLINE,
    long_wait: LONG_WAIT,
    budget: BUDGET,
    stall_after: STALL_AFTER,
    stores_messages: true,
    stores_backlog: true,
    finds_copies: true,
    finds_siblings: true,
    searches_lanes: true,
    holds_timers: true,
};
