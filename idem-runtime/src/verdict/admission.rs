//! The interface between a delivery and the consumer's loop that called it. The delivery reports whether it waits for a
//! shared transaction, and the loop tells the delivery how much time is left when the consumer shuts down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

/// The deadline of a consumer's loop that is shutting down.
#[doc(hidden)]
pub trait Deadline: Send + Sync {
    /// How long the loop still waits for its deliveries, once it is stopping.
    fn time_left(&self) -> Option<Duration>;
}

/// Connects one call of a consumer's closure to the concurrency limit and the timeout of its loop.
#[doc(hidden)]
pub trait Admission: Send + Sync {
    /// Reports that the closure started a delivery, with or without `coalesce`.
    fn delivery_starts(&self);

    /// Reports that the delivery's body has succeeded, and that its connection can serve the next delivery's claim.
    fn commit_starts(&self) {}

    /// Reports that the delivery has begun a transaction on a database that has only one writer.
    fn holds_only_writer(&self) {}

    /// Whether the loop's limit counts transactions instead of deliveries. A delivery from a queue then needs a slot
    /// if, and only if, it takes a connection.
    fn counts_transactions(&self) -> bool {
        false
    }

    /// Frees the call's slot in the loop's limit. The delivery entered a queue that bounds its transactions itself.
    fn step_aside(&self);

    /// Waits for a slot in the loop's limit again, after `step_aside`.
    fn come_back(&self) -> BoxFuture<'_, ()>;

    /// Reports that the delivery reached this stage.
    fn reach(&self, stage: Stage);

    /// The message's position, if its loop keeps an order. Only the first delivery of the call gets it.
    fn take_position(&self) -> Option<Position>;

    /// Reports that the delivery is queued, so that the next message of its key may queue behind it.
    fn let_follow(&self, link: Arc<Link>);
}

/// A message's position in the order of its key.
#[doc(hidden)]
pub struct Position {
    /// The hash of the key.
    pub key: u64,
    /// When the loop received the message.
    pub arrived: Instant,
    /// Set if the message is a *follower*: it has been called before its predecessor was settled. A follower may only
    /// run after its predecessor, in the same transaction, or once its predecessor has succeeded.
    pub before: Option<Arc<Link>>,
}

impl Position {
    /// Whether the message has no predecessor, or one that succeeded, so that it may run in any transaction.
    pub(crate) fn is_next(&self) -> bool {
        (self.before.as_ref()).is_none_or(|before| before.has_succeeded.load(Ordering::Acquire))
    }
}

/// What the next message of a key knows about this message's delivery: its lane, and whether it succeeded.
#[doc(hidden)]
pub struct Link {
    pub(crate) lane: u64,
    pub(crate) has_succeeded: AtomicBool,
}

/// What a delivery with `coalesce` is doing.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The delivery waits for its turn, so a loop that stops need not wait for it.
    Queued,
    /// The delivery is running. Only this time counts towards a timeout.
    Running,
    /// The delivery did its work, and waits for the others in its transaction.
    Finishing,
    /// The delivery started ahead of a predecessor that did not succeed. The loop has to drop the call, and repeat it
    /// in order.
    Withdrawn,
}
