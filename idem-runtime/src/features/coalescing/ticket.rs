//! The delivery's handle on its entry in a queue, through which it waits for instructions and for a connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::features::coalescing::queue::{Call, Queue, Seat};
use crate::features::coalescing::seat::{Claim, Report};
use crate::protocol::checkout::has_room;
use crate::protocol::mailbox::Mailbox;
use crate::protocol::trace::Trace;
use crate::util::sqlx_internals::{sleep, timeout};
use crate::verdict::admission::{Admission, Link, Position, Stage};

/// A delivery's handle on its entry (its `Seat`) in a queue. Dropping it makes the queue skip the entry, and rolls back
/// the shared transaction that the delivery is in.
pub(crate) struct Ticket<DB: Backend, M = Claim<DB>> {
    pub(crate) seat: Arc<Seat<DB, M>>,
    queue: Arc<Queue<DB, M>>,
    entered: Instant,
    /// Set if a consumer's loop has made the call.
    admission: Option<Arc<dyn Admission>>,
}

impl<DB: Backend, M> Ticket<DB, M> {
    /// Creates a delivery's entry for the queue. Entries with the same `lane` run one after the other. If the consumer
    /// keeps an order, a message whose predecessor is not acknowledged yet takes that predecessor's lane, and a message
    /// without a lane uses the hash of its ordering key.
    pub(crate) fn new(
        queue: &Arc<Queue<DB, M>>,
        message: M,
        lane: Option<u64>,
        admission: Option<Arc<dyn Admission>>,
    ) -> Self {
        // `admission` is the consumer's loop, which knows the message's position if it keeps an order. The next message
        // of the key watches the `Link` to learn whether this one has succeeded.
        let position = admission.as_ref().and_then(|admission| admission.take_position());
        let order = position.map(|position| {
            // Do not take the predecessor's lane on a server where a transaction must keep to one value of `coalesce`.
            let before = if queue.needs_one_lane.load(Relaxed) {
                None
            } else {
                position.before.as_ref()
            };
            let link = Link {
                lane: before.map(|before| before.lane).or(lane).unwrap_or(position.key),
                has_succeeded: AtomicBool::new(false),
            };
            (position, Arc::new(link))
        });

        let entered = Instant::now();
        let seat = Seat {
            message,
            arrived: order.as_ref().map_or(entered, |(position, _)| position.arrived),
            lane: order.as_ref().map(|(_, link)| link.lane).or(lane),
            order,
            admission: admission.as_ref().map(Arc::downgrade),
            is_queued: AtomicBool::new(false),
            runs_alone: AtomicBool::new(false),
            calls: Mailbox::new(),
            reports: Mailbox::new(),
        };

        // Free the delivery's slot in the consumer's concurrency limit. The queue has a limit of its own.
        if let Some(admission) = &admission {
            admission.step_aside();
        }
        Self {
            seat: Arc::new(seat),
            queue: Arc::clone(queue),
            entered,
            admission,
        }
    }

    /// Enters the queue, and waits for the first instruction.
    pub(crate) async fn enter(&self, pool: &Pool<DB>) -> Call<DB, M> {
        self.reach(Stage::Queued);
        let call = self.queue.enter(&self.seat);
        if let (Some(admission), Some((_, link))) = (&self.admission, &self.seat.order)
            && !matches!(call, Some(Call::Alone(_)))
        {
            admission.let_follow(Arc::clone(link));
        }
        match call {
            Some(call) => call,
            None => self.next(pool).await,
        }
    }

    /// See [`keep_order`].
    pub(crate) async fn keep_order(&self, trace: Option<&mut Trace>) -> Result<(), Error> {
        let position = self.seat.order.as_ref().map(|(position, _)| position);
        keep_order(self.admission.as_deref(), position, trace).await
    }

    /// Waits for the next instruction. If the queue is stalled, the delivery leaves it to run in a transaction of its
    /// own: early if the pool has a connection to spare, and otherwise after the pool's own timeout.
    pub(crate) async fn next(&self, pool: &Pool<DB>) -> Call<DB, M> {
        // Wake up at each `tick` to check for a stall. `backstop` is the time after which the server ends a shared
        // transaction that is stuck.
        let backstop = self.queue.options.backstop();
        let acquire_timeout = pool.options().get_acquire_timeout();
        let tick = (acquire_timeout / 4).clamp(Duration::from_millis(1), backstop);
        let mut grouped_since = None;
        loop {
            match timeout(tick, self.seat.calls.receive()).await {
                // This only tells a running body to stop. The real instruction follows.
                Ok(Some(Call::CutOff)) => continue,
                // `None` means that the mailbox is closed, as it is after `leave` below.
                Ok(call) => return call.unwrap_or(Call::Alone(None)),
                Err(_) => {}
            }

            // Nothing has arrived. Tell the consumer's loop what the delivery is waiting for.
            if self.seat.is_queued.load(Relaxed) {
                self.reach(Stage::Queued);
            } else if grouped_since.get_or_insert_with(Instant::now).elapsed() >= backstop {
                // The delivery has been in a shared transaction for longer than the server's timeouts allow, so that
                // transaction's connection hangs. Report the delivery as running, which restarts the consumer's
                // timeout. That timeout may be the only way to end the wait.
                self.reach(Stage::Running);
            }

            let patience = if has_room(pool) { backstop } else { acquire_timeout };
            if self.entered.elapsed() >= patience && self.queue.is_stalled(&self.seat, patience) {
                self.seat.leave();
            }
        }
    }

    /// Waits for a connection of the delivery's own. If the pool is exhausted, the time that the queue stood still is
    /// subtracted from the pool's timeout, so that queued deliveries fail together instead of one timeout after
    /// another. Deliveries from a consumer's loop keep the whole timeout: without `coalesce`, they would have spent
    /// that time waiting for the loop's concurrency limit, and not for the pool.
    pub(crate) async fn connect(
        &self,
        pool: &Pool<DB>,
        connecting: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        if self.admission.is_some() || has_room(pool) {
            connecting.await?;
        } else {
            let waited = self.entered.elapsed().min(self.queue.idle_for());
            let left = pool.options().get_acquire_timeout().saturating_sub(waited);
            let connected = timeout(left, connecting).await;
            connected.map_err(|_| Error::database(Step::Acquire)(sqlx::Error::PoolTimedOut))??;
        }
        self.queue.connected();
        Ok(())
    }

    pub(crate) fn reach(&self, stage: Stage) {
        if let Some(admission) = &self.admission {
            admission.reach(stage);
        }
    }

    /// Whether the consumer's concurrency limit counts transactions, so that a permit from the queue is not enough to
    /// start one.
    pub(crate) fn counts_transactions(&self) -> bool {
        self.admission.as_deref().is_some_and(Admission::counts_transactions)
    }

    /// Waits for a slot in the consumer's concurrency limit. A delivery gives its slot up while it is in the queue, and
    /// needs one again if it runs without a permit from the queue.
    pub(crate) async fn come_back(&self) {
        if let Some(admission) = &self.admission {
            admission.come_back().await;
        }
    }

    /// Returns the connection and the body's result to the shared transaction. A `report` of `None` tells it that this
    /// delivery cannot return the connection.
    pub(crate) fn report(&self, report: Option<Report<DB>>) {
        match report {
            Some(report) => self.seat.reports.send(report),
            None => self.seat.reports.close(),
        };
    }
}

impl<DB: Backend, M> Drop for Ticket<DB, M> {
    fn drop(&mut self) {
        self.seat.leave();
        self.reach(Stage::Running);
    }
}

/// Keeps a message from running in a transaction of its own before the previous message of its key has succeeded. In
/// that case, it tells the consumer's loop to drop this delivery and repeat it later. Call this before every run
/// outside a shared transaction.
pub(crate) async fn keep_order(
    admission: Option<&dyn Admission>,
    position: Option<&Position>,
    trace: Option<&mut Trace>,
) -> Result<(), Error> {
    let Some(admission) = admission else {
        return Ok(());
    };
    if position.is_none_or(Position::is_next) {
        return Ok(());
    }

    if let Some(trace) = trace {
        trace.withdrawn();
    }
    admission.reach(Stage::Withdrawn);
    // Wait to be cancelled: normally, the consumer's loop drops this future during the sleep. The loop cannot do that
    // if a user's hook moved the handler to another task, so fail after a second.
    sleep(Duration::from_secs(1)).await;
    Err(Error::Suspended(Cause::suspended()))
}
