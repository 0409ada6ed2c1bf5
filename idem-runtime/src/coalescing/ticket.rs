//! A delivery's side of its seat: waiting for a call and for a connection, and leaving.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::coalescing::mailbox::Mailbox;
use crate::coalescing::queue::{Call, Queue, Seat};
use crate::coalescing::seat::Report;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::checkout::has_room;
use crate::protocol::request::{BatchEntry, MessageRequest};
use crate::sqlx_internals::timeout;
use crate::verdict::admission::{Admission, Stage};

/// A delivery's hold on its seat. Once it is dropped, the queue skips the seat, and its group is rolled back.
pub(crate) struct Ticket<DB: Backend> {
    pub(crate) seat: Arc<Seat<DB>>,
    queue: Arc<Queue<DB>>,
    entered: Instant,
    /// Set if a consumer's loop has made the call.
    admission: Option<Arc<dyn Admission>>,
}

impl<DB: Backend> Ticket<DB> {
    pub(crate) fn new(
        queue: &Arc<Queue<DB>>,
        claim: BatchEntry,
        message: &MessageRequest<'_>,
        lane: Option<u64>,
        admission: Option<Arc<dyn Admission>>,
    ) -> Self {
        let seat = Seat {
            claim,
            lane,
            reads_claim: message.replays || message.has_letters,
            is_queued: AtomicBool::new(false),
            runs_alone: AtomicBool::new(false),
            calls: Mailbox::new(),
            reports: Mailbox::new(),
        };
        if let Some(admission) = &admission {
            admission.step_aside();
        }
        Self {
            seat: Arc::new(seat),
            queue: Arc::clone(queue),
            entered: Instant::now(),
            admission,
        }
    }

    /// Waits for the next call. A queue that does not move is left as soon as the pool has a connection to spare, and
    /// otherwise after the pool's own timeout.
    pub(crate) async fn next(&self, pool: &Pool<DB>) -> Call<DB> {
        let backstop = self.queue.options.backstop();
        let acquire_timeout = pool.options().get_acquire_timeout();
        let tick = (acquire_timeout / 4).clamp(Duration::from_millis(1), backstop);
        let mut grouped = None;
        loop {
            match timeout(tick, self.seat.calls.receive()).await {
                Ok(Some(Call::CutOff)) => continue,
                Ok(call) => return call.unwrap_or(Call::Alone(None)),
                Err(_) => {}
            }
            if self.seat.is_queued.load(Relaxed) {
                self.reach(Stage::Queued);
            } else if grouped.get_or_insert_with(Instant::now).elapsed() >= backstop {
                // The group's connection hangs, which only the loop's timeout may be able to end.
                self.reach(Stage::Running);
            }
            let patience = if has_room(pool) { backstop } else { acquire_timeout };
            if self.entered.elapsed() >= patience && self.queue.is_stalled(&self.seat, patience) {
                self.seat.leave();
            }
        }
    }

    /// Waits for a connection of the delivery's own. On an exhausted pool, the time for which the queue has stood still counts
    /// towards the pool's timeout. Otherwise the deliveries would wait it out one after the other. A loop's calls keep
    /// the whole timeout, since without `coalesce` they would have spent that time waiting for its limit.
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

    /// Waits until the call is within its loop's limit again, once the queue no longer bounds it.
    pub(crate) async fn come_back(&self) {
        if let Some(admission) = &self.admission {
            admission.come_back().await;
        }
    }

    /// Ends the turn. Without a report, the connection has been given up.
    pub(crate) fn report(&self, report: Option<Report<DB>>) {
        match report {
            Some(report) => self.seat.reports.send(report),
            None => self.seat.reports.close(),
        };
    }
}

impl<DB: Backend> Drop for Ticket<DB> {
    fn drop(&mut self) {
        self.seat.leave();
        self.reach(Stage::Running);
    }
}
