//! The state that a waiting delivery shares with its queue and with the task that runs its shared transaction, and the
//! messages that they exchange.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Context;
use std::time::Instant;

use crate::backend::Backend;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::features::attempts::starts::Start;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::mailbox::Mailbox;
use crate::protocol::request::BatchEntry;
use crate::protocol::steps::{Body, Nesting};
use crate::verdict::admission::{Admission, Link, Position, Stage};

/// A delivery's entry in a queue. `M` is what a shared transaction or batch needs to know about the message, and `P` is
/// the queue's permit.
pub(crate) struct Seat<DB: Backend, M, P> {
    pub(crate) message: M,
    pub(super) lane: Option<u64>,
    pub(super) arrived: Instant,
    /// If the consumer keeps an order: the message's position, and the link that the next message of its key watches.
    pub(super) order: Option<(Position, Arc<Link>)>,
    /// The consumer's loop. The reference is weak, because this entry may stay queued after its delivery was dropped.
    pub(super) admission: Option<Weak<dyn Admission>>,
    /// Set while this entry is in its queue. Changed only under the queue's lock.
    pub(super) is_queued: AtomicBool,
    /// Set if the delivery has to run in a transaction of its own, for example because it was in a shared transaction
    /// that was rolled back.
    pub(super) runs_alone: AtomicBool,
    pub(super) calls: Mailbox<Call<DB, P>>,
    pub(super) reports: Mailbox<Report<DB>>,
}

/// What a shared transaction needs to claim one delivery's message.
pub(crate) struct Claim<DB: Backend> {
    pub(crate) entry: BatchEntry,
    /// The value of `coalesce`, which names the rows that the body writes.
    pub(crate) rows: Option<u64>,
    /// Whether a duplicate has to read the earlier claim's stored value. A shared transaction does not read it, so such
    /// a duplicate runs again by itself.
    pub(crate) replays: bool,
    /// Whether an existing claim may belong to a message that was dead-lettered.
    pub(crate) has_letters: bool,
    /// For a redelivery under `attempts`, the record that it starts, which lets a crash be traced to it.
    pub(crate) start: Option<Arc<Start<DB>>>,
    /// Set if the shared transaction ended without a confirmed rollback. The delivery waits until this time, at most,
    /// for the server to release its claim.
    pub(crate) held_until: OnceLock<Instant>,
}

/// An instruction or an outcome that is sent to a waiting delivery.
pub(crate) enum Call<DB: Backend, P> {
    /// Take a connection, and start a shared transaction if other deliveries are waiting by then.
    Lead(P),
    /// Run as an ordinary delivery. Whatever the body has done so far is rolled back.
    Alone(Option<P>),
    /// The claim is newly inserted: run the body on this connection, and return the connection in a `Report`.
    Turn(Box<ConnectionGuard<'static, DB>>, Nesting),
    /// The body took too long: drop it, and wait for the next instruction.
    CutOff,
    Duplicate,
    Committed,
    /// The answer to COMMIT was lost, for this reason.
    Unknown(Arc<str>),
}

/// What a delivery returns to the shared transaction after running its body: the connection, and the body's result.
pub(crate) struct Report<DB: Backend> {
    pub(crate) guard: Box<ConnectionGuard<'static, DB>>,
    pub(crate) work: Work,
}

/// The result of a delivery's body, with the value and the events that the shared transaction has to write.
pub(crate) struct Work {
    pub(crate) body: Body,
    #[cfg(feature = "outbox")]
    pub(crate) events: Box<Pending>,
}

impl<DB: Backend, M, P> Seat<DB, M, P> {
    /// Whether the shared transaction has stopped waiting for this delivery's body to end.
    pub(crate) fn is_cut_off(&self, context: &Context<'_>) -> bool {
        self.calls.poll_ready(context).is_ready()
    }

    /// Whether the message may run after these deliveries in one transaction: the previous message of its key has
    /// either succeeded or is one of them.
    pub(super) fn may_follow(&self, members: &[Arc<Self>]) -> bool {
        let Some((position, _)) = self.order.as_ref().filter(|(position, _)| !position.is_next()) else {
            return true;
        };
        let mut links = members.iter().rev().filter_map(|member| member.order.as_ref());
        links.any(|(_, link)| position.before.as_ref().is_some_and(|before| Arc::ptr_eq(before, link)))
    }

    /// Tells the next message of the same key that this one has a committed claim.
    pub(crate) fn succeeded(&self) {
        if let Some((_, link)) = &self.order {
            link.has_succeeded.store(true, Ordering::Release);
        }
    }

    pub(super) fn reach(&self, stage: Stage) {
        if !self.has_left()
            && let Some(admission) = self.admission.as_ref().and_then(Weak::upgrade)
        {
            admission.reach(stage);
        }
    }

    pub(super) fn has_left(&self) -> bool {
        self.calls.is_closed()
    }

    pub(super) fn leave(&self) {
        self.calls.close();
        self.reports.close();
    }
}
