//! What a process asks the database for when it shares a rate, and what it is told.

use std::time::Duration;

/// A request for a turn with a shared rate.
#[derive(Debug, Clone, Copy)]
pub struct RateRequest {
    /// The process's previous turn. If no other process has asked since, the new one begins at once.
    pub previous: Option<i64>,
    /// For how long no other process may start a call.
    pub length: Duration,
    /// The longest that any turn with this rate can be. One that ends later is cut short, because it was granted under a
    /// lower rate, or before the clock went back.
    pub longest: Duration,
}

/// The answer to a [`RateRequest`].
#[derive(Debug, Clone, Copy)]
pub enum RateAnswer {
    /// The turn has begun.
    Granted {
        /// Its id.
        turn: i64,
    },
    /// An earlier turn has not ended.
    Refused {
        /// That turn's id.
        holder: i64,
        /// The time until it ends.
        left: Duration,
    },
}
