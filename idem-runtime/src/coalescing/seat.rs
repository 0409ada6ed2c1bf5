//! What a waiting delivery shares with its queue and its group, and the messages between them.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Context;

use crate::backend::Backend;
use crate::coalescing::mailbox::Mailbox;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::request::BatchEntry;
use crate::protocol::session::{Body, Nesting};

/// `P` is the permit of its queue.
pub(crate) struct Seat<DB: Backend, P> {
    pub(super) claim: BatchEntry,
    pub(super) lane: Option<u64>,
    /// Whether a duplicate has to read the earlier claim, for its value or its dead letter. A group does not do that.
    pub(super) reads_claim: bool,
    /// Set while the seat is in its queue. Changed only under the queue's lock.
    pub(super) is_queued: AtomicBool,
    /// Set once the delivery has been in a group. It never joins a second one.
    pub(super) runs_alone: AtomicBool,
    pub(super) calls: Mailbox<Call<DB, P>>,
    pub(super) reports: Mailbox<Report<DB>>,
}

/// What a waiting delivery is told.
pub(crate) enum Call<DB: Backend, P> {
    /// Take a connection, and start a group if others are waiting by then.
    Lead(P),
    /// Run as an ordinary delivery. Whatever the body has done so far is rolled back.
    Alone(Option<P>),
    /// The claim is fresh: run the body, and report.
    Turn(Box<ConnectionGuard<'static, DB>>, Nesting),
    /// The turn has taken too long: drop the body, and wait for the next call.
    CutOff,
    Duplicate,
    Committed,
    /// The answer to COMMIT was lost, for this reason.
    Unknown(Arc<str>),
}

/// How a turn has ended.
pub(crate) struct Report<DB: Backend> {
    pub(crate) guard: Box<ConnectionGuard<'static, DB>>,
    pub(crate) work: Work,
}

/// What a body has left for its group to write.
pub(crate) struct Work {
    pub(crate) body: Body,
    #[cfg(feature = "outbox")]
    pub(crate) events: Box<Pending>,
}

impl<DB: Backend, P> Seat<DB, P> {
    /// Whether the group has stopped waiting for this member's turn to end.
    pub(crate) fn is_cut_off(&self, context: &Context<'_>) -> bool {
        self.calls.poll_ready(context).is_ready()
    }

    pub(super) fn has_left(&self) -> bool {
        self.calls.is_closed()
    }

    pub(super) fn leave(&self) {
        self.calls.close();
        self.reports.close();
    }
}
