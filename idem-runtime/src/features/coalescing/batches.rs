//! Forms the batches of a service's handler with `each`. Messages wait in the same kind of queue as deliveries that
//! share a transaction under `coalesce`. So batches keep a key's order, never wait to fill up, and fall back to single
//! messages in the same way.

use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::options::GroupOptions;
use crate::backend::pool::PoolState;
use crate::error::Error;
use crate::error::transient::is_conflict;
use crate::features::coalescing::members::Members;
use crate::features::coalescing::queue::{Call, Permit, Queue};
use crate::features::coalescing::queues::turn_limit;
use crate::features::coalescing::sizing::Measurements;
use crate::features::coalescing::ticket::Ticket;
use crate::verdict::admission::Stage;
use crate::verdict::blame::Culprit;
use crate::verdict::received::Received;

/// The messages that wait for one handler.
pub struct Batches<DB: Backend, M>(Arc<Queue<DB, M>>);

/// The result of waiting in the queue for a batch.
pub enum Joined<DB: Backend, M> {
    /// The message's batch is committed.
    Done {
        /// Whether the message was new.
        is_fresh: bool,
    },
    /// The caller has to deliver the message by itself.
    Alone(Alone<DB, M>),
}

/// Holds a message's position in the queue while the message is delivered by itself.
pub struct Alone<DB: Backend, M> {
    ticket: Ticket<DB, M>,
    _permit: Option<Permit<DB, M>>,
}

impl<DB: Backend, M> Alone<DB, M> {
    /// Reports that the message succeeded, so that the next message of its key may run.
    pub fn succeeded(self) {
        self.ticket.seat.succeeded();
    }
}

impl<DB: Backend, M> Batches<DB, M> {
    /// A queue with at most this many transactions at a time.
    #[must_use]
    pub fn new(consumer: &'static str, pool: &Pool<DB>, transactions: usize) -> Self {
        let options = GroupOptions {
            turn_limit: turn_limit(&PoolState::for_pool(pool)),
            isolation: None,
            persistent: true,
            nests: false,
            checks_turns: false,
            has_tenant: false,
            has_one_lane: false,
        };
        let transactions = transactions.min(DB::MOST_WRITERS as usize);
        Self(Arc::new(Queue::new(consumer, options, transactions)))
    }

    /// Waits until the message's batch is committed, or the message has to run alone. If this message is the first of
    /// a new batch, `start` is called with that batch, and has to deliver it in another task.
    ///
    /// # Errors
    ///
    /// If the message was started ahead of the previous message of its key, and that one did not succeed.
    pub async fn join(
        &self,
        (received, pool): (&Received, &Pool<DB>),
        message: M,
        start: impl FnOnce(Gathered<DB, M>),
    ) -> Result<Joined<DB, M>, Error> {
        // Take the handle on the consumer's loop (`admission`) out of `received`, and give it to the queue's ticket. If
        // the handler found it there, the message would keep its slot in the loop's concurrency limit.
        let admission = received
            .trail()
            .admission
            .take()
            .and_then(|admission| admission.upgrade());
        let ticket = Ticket::new(&self.0, message, None, admission);

        // If the message's last call timed out or panicked, keep it out of any batch. Its handler is only called to
        // record that as a failed attempt, and a batch would not do that.
        ticket
            .seat
            .runs_alone
            .store(received.unfinished().was_aborted(), Relaxed);

        // Wait in the queue. `Lead` means that this message may start a transaction: it forms a batch with those that
        // are waiting and awaits the outcome, or runs alone if there are none.
        let mut call = ticket.enter(pool).await;
        if let Call::Lead(permit) = call {
            if ticket.counts_transactions() {
                ticket.come_back().await;
            }
            call = match Members::gather(permit, &ticket.seat) {
                Ok(members) => {
                    start(Gathered::new(members));
                    ticket.next(pool).await
                }
                Err(permit) => Call::Alone(Some(permit)),
            };
        }

        let permit = match call {
            Call::Committed => return Ok(Joined::Done { is_fresh: true }),
            Call::Duplicate => return Ok(Joined::Done { is_fresh: false }),
            Call::Alone(permit) => permit,
            // A batch never sends these at this point.
            Call::Lead(_) | Call::Turn(..) | Call::CutOff | Call::Unknown(_) => None,
        };

        // The message runs alone, which it may only do once the previous message of its key has succeeded.
        ticket.keep_order(None).await?;

        // The message gave up its slot in the consumer's concurrency limit when it was queued. Without a permit from
        // the queue, it has to wait for a slot again. `reach` tells the consumer's loop what the message is doing.
        if permit.is_none() || ticket.counts_transactions() {
            ticket.reach(Stage::Queued);
            ticket.come_back().await;
        }
        ticket.reach(Stage::Running);
        Ok(Joined::Alone(Alone {
            ticket,
            _permit: permit,
        }))
    }
}

/// The messages of one batch. If it is dropped without `committed`, each message runs alone.
pub struct Gathered<DB: Backend, M> {
    members: Members<DB, M>,
    /// After the commit, the indexes of the new messages, in order.
    fresh: Option<Vec<usize>>,
    measured: Measurements,
}

impl<DB: Backend, M> Gathered<DB, M> {
    fn new(members: Members<DB, M>) -> Self {
        // Tell the consumer's loop that these messages are finishing. If it is shutting down, it then waits for them,
        // because their batch may commit.
        members.seats.iter().for_each(|seat| seat.reach(Stage::Finishing));
        Self {
            members,
            fresh: None,
            measured: Measurements {
                is_batch: true,
                ..Measurements::default()
            },
        }
    }

    /// The messages, in their order.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = &M> {
        self.members.seats.iter().map(|seat| &seat.message)
    }

    /// Removes the messages that meet the condition, and the later messages of their keys. They will run alone.
    pub fn exclude(&mut self, condition: impl FnMut(&M) -> bool) {
        self.members.exclude(condition);
    }

    /// Ends a batch that was not tried.
    pub fn dissolve(mut self) {
        self.measured.has_objection = true;
    }

    /// Whether nobody waits for the batch any more.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.members.seats.iter().all(|seat| seat.has_left())
    }

    /// Ends a batch that is committed, and in which the messages at these indexes were new.
    pub fn committed(mut self, fresh: Vec<usize>) {
        self.measured.is_committed = true;
        self.measured.turns.count = fresh.len().try_into().unwrap_or(u32::MAX);
        self.fresh = Some(fresh);
    }

    /// Ends a batch that failed. If the database is at fault, the batch size stays, since smaller ones would not help.
    pub fn failed(mut self, error: &(dyn StdError + 'static)) {
        self.measured.has_conflict = is_conflict(error);
        self.measured.has_objection = Culprit::of(error) == Culprit::Database;
    }
}

impl<DB: Backend, M> Drop for Gathered<DB, M> {
    fn drop(&mut self) {
        let fallback = if self.fresh.is_none() { Some("batch") } else { None };
        self.members.end(self.measured, fallback, |index, _| {
            let is_fresh = self.fresh.as_ref()?.binary_search(&index).is_ok();
            Some(if is_fresh { Call::Committed } else { Call::Duplicate })
        });
    }
}
