//! What a delivery and the loop that has called it tell each other: whether it joins a group, and when the loop stops.

use std::time::Duration;

use futures_util::future::BoxFuture;

/// The end of a loop's grace period.
#[doc(hidden)]
pub trait Deadline: Send + Sync {
    /// How long the loop still waits for its deliveries, once it is stopping.
    fn time_left(&self) -> Option<Duration>;
}

/// A loop's limit and timeout for one call of its closure.
#[doc(hidden)]
pub trait Admission: Send + Sync {
    /// The closure has started a delivery, with or without `coalesce`.
    fn delivery_starts(&self);

    /// That delivery has entered its queue, which keeps its transactions within the size of the pool.
    fn step_aside(&self);

    /// Waits until the call is within the loop's limit again.
    fn come_back(&self) -> BoxFuture<'_, ()>;

    /// The delivery has reached this stage.
    fn reach(&self, stage: Stage);
}

/// What a delivery with `coalesce` is doing.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It waits for its turn, so a loop that stops need not wait for it.
    Queued,
    /// It is at work. Only this time counts towards a timeout.
    Running,
    /// It has done its work, and waits for other deliveries.
    Finishing,
}
