//! Describes the *copies* of messages that wait in the inbox for one handler.
//!
//! This is not part of the module `inbox`, because a consumer's loop uses it even if the inbox's feature is off.

/// The first row of a lane (the queue of one key for one handler).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirstCopy {
    /// The row's id.
    pub position: i64,
    /// When its wait began, in milliseconds on the database's clock.
    pub waits_from: i64,
    /// Whether it waits because its handler has failed, has met an outage, or has snoozed.
    pub has_failed: bool,
    /// Whether its handler last failed because a query found no row.
    pub is_row_missing: bool,
}

/// The lane for which a delayed message waits although it is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimerWait {
    /// The lane's handler.
    pub handler: String,
    /// The lane's first row.
    pub first: FirstCopy,
    /// Whether the message has to wait even while that handler is paused.
    pub waits_if_paused: bool,
}

/// A handler that some running process has, and that is not allowed to lag behind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwaitedHandler {
    /// The name of the inbox or the broker's consumer that its copies belong to.
    pub queue: String,
    /// The handler's `consumer`.
    pub consumer: String,
    /// Whether an operator has paused it there.
    pub is_paused: bool,
}
