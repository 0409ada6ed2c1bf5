//! A delivery's side of its seat: waiting for a call and for a connection, and leaving.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::coalescing::mailbox::Mailbox;
use crate::coalescing::queue::{Call, Queue, Seat};
use crate::coalescing::seat::{Claim, Report};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::protocol::checkout::has_room;
use crate::protocol::trace::Trace;
use crate::sqlx_internals::{sleep, timeout};
use crate::verdict::admission::{Admission, Link, Position, Stage};

/// A delivery's hold on its seat. Once it is dropped, the queue skips the seat, and its group is rolled back.
pub(crate) struct Ticket<DB: Backend, M = Claim<DB>> {
    pub(crate) seat: Arc<Seat<DB, M>>,
    queue: Arc<Queue<DB, M>>,
    entered: Instant,
    /// Set if a consumer's loop has made the call.
    admission: Option<Arc<dyn Admission>>,
}

impl<DB: Backend, M> Ticket<DB, M> {
    /// Under an order, a follower takes its predecessor's lane, and a message without a lane takes its key's.
    pub(crate) fn new(
        queue: &Arc<Queue<DB, M>>,
        message: M,
        lane: Option<u64>,
        admission: Option<Arc<dyn Admission>>,
    ) -> Self {
        let order = admission.as_ref().and_then(|it| it.take_position()).map(|position| {
            let before = position.before.as_ref().filter(|_| !queue.needs_one_lane.load(Relaxed));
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

    /// Enters the queue, and waits for the first call.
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

    /// Waits for the next call. A queue that does not move is left as soon as the pool has a connection to spare, and
    /// otherwise after the pool's own timeout.
    pub(crate) async fn next(&self, pool: &Pool<DB>) -> Call<DB, M> {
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

impl<DB: Backend, M> Drop for Ticket<DB, M> {
    fn drop(&mut self) {
        self.seat.leave();
        self.reach(Stage::Running);
    }
}

/// Comes before every run alone. A follower whose predecessor has not succeeded goes no further: its loop drops it.
pub(crate) async fn keep_order(
    admission: Option<&dyn Admission>,
    position: Option<&Position>,
    trace: Option<&mut Trace>,
) -> Result<(), Error> {
    let Some(admission) = admission.filter(|_| position.is_some_and(|position| !position.is_next())) else {
        return Ok(());
    };
    if let Some(trace) = trace {
        trace.withdrawn();
    }
    admission.reach(Stage::Withdrawn);
    // The loop cannot drop a call that a hook has moved to another task, so the call has to end by itself.
    sleep(Duration::from_secs(1)).await;
    Err(Error::Suspended(Cause::suspended()))
}
