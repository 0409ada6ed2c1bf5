//! Runs a delivery with `coalesce`. It waits in its handler's queue, and then starts a transaction that it shares with
//! other waiting deliveries, runs its body in one that another delivery started, or runs in a transaction of its own.

use std::cell::Cell;
use std::future::poll_fn;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::mem::ManuallyDrop;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::Poll;

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::attempts::attempt::Attempt;
use crate::features::coalescing::members::Members;
use crate::features::coalescing::queue::{Call, Permit, Seat};
use crate::features::coalescing::seat::{Claim, Report, Work};
use crate::features::coalescing::ticket::{Ticket, keep_order};
use crate::features::coalescing::{abandoned, group, queues};
use crate::protocol::connection::{ConnectionGuard, TransactionHandle};
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::driver::{Driver, EarlyExit, Fresh, SourceAnswer};
use crate::protocol::failpoints;
use crate::protocol::request::{BatchEntry, MessageRequest, Request};
use crate::protocol::source::{Connecting, Sharing};
use crate::protocol::steps::Nesting;
use crate::protocol::trace::Trace;
use crate::util::erased::erased;
use crate::verdict::admission::{Admission, Stage};
use crate::verdict::received::Received;

/// The value of `coalesce`, which says which deliveries write the same rows.
#[diagnostic::on_unimplemented(
    message = "`coalesce` cannot tell whether two values of `{Self}` are the same",
    label = "expected a value that implements `Hash`",
    note = "name what the handler updates, such as `coalesce = \"event.account_id\"`, or write `coalesce` alone"
)]
pub trait Lane {
    fn number(&self) -> u64;
}

#[diagnostic::do_not_recommend]
impl<T: Hash + ?Sized> Lane for T {
    fn number(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.hash(&mut hasher);
        hasher.finish()
    }
}

/// Hashes the value of `coalesce` to the number of a lane. A collision only makes two values share a lane.
pub fn lane<L: Lane + ?Sized>(value: &L) -> u64 {
    value.number()
}

/// The state of a delivery with `coalesce`, which may share one transaction with a group of other deliveries.
///
/// Keep the order of the fields: the connection (`turn`) has to be dropped before `ticket`, whose drop tells the group
/// that this delivery has left.
pub(super) struct Member<'c, DB: Backend> {
    /// The shared transaction's connection, while it is lent to this delivery to run its body.
    turn: Option<(Box<ConnectionGuard<'static, DB>>, Nesting)>,
    ended: TurnEnd,
    ticket: Option<Ticket<DB>>,
    permit: Option<Permit<DB>>,
    consumer: &'static str,
    lane: Option<u64>,
    /// What is needed to share a transaction with other deliveries. `None` if the connection's source does not allow
    /// that.
    pub(super) sharing: Option<Sharing<DB>>,
    /// Whether the body cannot run again, and so must not share a transaction.
    pub(super) runs_alone: bool,
    /// The future that acquires a connection. It is not polled until the delivery needs a connection of its own.
    connecting: Option<Connecting<'c, DB>>,
}

/// What a delivery hands back after it has run its body in a shared transaction.
#[derive(Default)]
pub(super) struct TurnEnd {
    /// The delivery's span and metrics. They are kept until the outcome is final, since the delivery may have to run
    /// again in its own transaction.
    pub(super) trace: Option<Trace>,
    /// The body's outcome and the events that it published. `None` unless the body has returned.
    pub(super) work: Option<Work>,
}

/// What a delivery needs while it runs its body in a shared transaction: its place in the group, and where to put the
/// outcome.
pub(super) struct Turn<'l, DB: Backend> {
    pub(super) seat: Arc<Seat<DB>>,
    pub(super) ended: &'l mut TurnEnd,
}

/// What became of the shared transaction in which a body ran: it was committed, it was rolled back, or its outcome is
/// unknown.
pub(super) enum GroupResult {
    Stands,
    Void,
    Unknown(Error),
}

impl<'c, DB: Backend> Member<'c, DB> {
    pub(super) fn new(consumer: &'static str, lane: Option<u64>) -> Self {
        Self {
            turn: None,
            ended: TurnEnd::default(),
            ticket: None,
            permit: None,
            consumer,
            lane,
            sharing: None,
            runs_alone: false,
            connecting: None,
        }
    }

    /// Waits in the queue until the delivery may run its body in a transaction that it shares with other deliveries, or
    /// learns that it has to use its own.
    ///
    /// Returns `Turn` in the first case, and keeps the shared connection in `self.turn`. Otherwise returns `Alone`,
    /// with the source of a connection or an already known result. `nests` says whether the body needs a savepoint.
    pub(super) async fn join(
        &mut self,
        driver: &mut Driver<'c, DB>,
        mut attempt: Option<&mut Attempt<DB>>,
        taken: SourceAnswer<'c, 'c, DB>,
        message: &MessageRequest<'_>,
        nests: bool,
        trace: &mut Trace,
    ) -> Result<Placement<'c, DB>, Error> {
        // A message that the in-memory cache knows needs no transaction. For any other, put off connecting, since the
        // delivery may get to use another one's connection.
        match taken {
            SourceAnswer::Known(decision) => return Ok(Placement::Alone(SourceAnswer::Known(decision))),
            SourceAnswer::Connecting(connecting) => self.connecting = Some(connecting),
            SourceAnswer::Nothing => {}
        }

        // Do not share a transaction if this redelivery has already recorded its start in `idem_attempts`, before
        // calling an effect. That step may have found that the message possibly crashed a process, and it must then run
        // alone.
        let has_started = attempt.as_ref().is_some_and(|attempt| attempt.has_started);

        // Nor share one if the delivery has been through the queue before, if it is called from the body of a handler
        // with `coalesce` (it could wait behind its own caller), or if the testing kit watches it.
        let may_join =
            !self.runs_alone && self.ticket.is_none() && !has_started && !IN_BODY.get() && !failpoints::is_watched();
        let sharing = if may_join { self.sharing.as_ref() } else { None };
        let queue =
            sharing.and_then(|sharing| queues::find_or_create(sharing, self.consumer, message.isolation, nests));
        let (Some(sharing), Some(queue), Some(entry)) = (sharing, queue, BatchEntry::from_message(message)) else {
            return self.alone(driver, attempt, message, trace).await;
        };

        // Wait while a message that may have crashed a process runs alone. Then enter the queue, without a connection.
        if let Some(attempt) = &mut attempt {
            attempt.admit(message).await?;
        }
        driver.slot.pool.get_or_insert_with(|| sharing.pool.clone());
        driver.slot.release();
        let claim = Claim {
            entry,
            rows: self.lane,
            replays: message.replays,
            has_letters: message.has_letters,
            start: attempt.as_mut().and_then(|attempt| attempt.redelivery(message)),
            held_until: OnceLock::new(),
        };
        let ticket = Ticket::new(&queue, claim, self.lane, admission(sharing));
        let ticket = self.ticket.insert(ticket);
        let mut call = ticket.enter(&sharing.pool).await;
        if let Call::Lead(permit) = call {
            // This delivery may start a transaction. It connects, takes along those that wait, and awaits its own turn.
            if ticket.counts_transactions() {
                ticket.come_back().await;
            }
            ticket
                .connect(&sharing.pool, connect(driver, self.connecting.take()))
                .await?;
            call = lead(driver, permit, ticket, &sharing.pool).await;
        }

        match call {
            // The message is claimed, and the body may run on the shared connection.
            Call::Turn(guard, level) => {
                ticket.reach(Stage::Running);
                if let Some(attempt) = attempt {
                    attempt.begin_work(message);
                }
                self.turn = Some((guard, level));
                return Ok(Placement::Turn);
            }
            Call::Duplicate => {
                return Ok(Placement::Alone(SourceAnswer::Known(Decision::Duplicate(
                    Earlier::default(),
                ))));
            }
            // The answer to the shared transaction's COMMIT was lost.
            Call::Unknown(cause) => return Err(unknown(&cause)),
            Call::Alone(permit) => self.permit = permit,
            // These are not sent at this point.
            Call::Lead(_) | Call::CutOff | Call::Committed => {}
        }
        self.alone(driver, attempt, message, trace).await
    }

    /// Prepares the delivery to run in a transaction of its own. If it went through the queue, it connects here.
    async fn alone(
        &mut self,
        driver: &mut Driver<'c, DB>,
        mut attempt: Option<&mut Attempt<DB>>,
        message: &MessageRequest<'_>,
        trace: &mut Trace,
    ) -> Result<Placement<'c, DB>, Error> {
        let source = self.connecting.take();
        let (Some(ticket), Some(sharing)) = (&self.ticket, &self.sharing) else {
            // The delivery was never queued, so the caller connects as usual. `keep_order` stops it if the previous
            // message of its key has not succeeded yet.
            let admission = self.sharing.as_ref().and_then(admission);
            let position = admission.as_ref().and_then(|admission| admission.take_position());
            keep_order(admission.as_deref(), position.as_ref(), Some(trace)).await?;
            return Ok(Placement::Alone(
                source.map_or(SourceAnswer::Nothing, SourceAnswer::Connecting),
            ));
        };

        ticket.keep_order(Some(trace)).await?;
        if driver.slot.guard.is_none() {
            // The delivery gave up its slot in the consumer's concurrency limit when it was queued. Unless it has a
            // permit from the queue, it waits for a slot again (`come_back`). `stand_by` lets a message that has to run
            // alone go ahead meanwhile.
            ticket.reach(Stage::Queued);
            match (&self.permit, &mut attempt) {
                (Some(_), _) if !ticket.counts_transactions() => {}
                (_, Some(attempt)) => attempt.stand_by(ticket.come_back()).await?,
                (_, None) => ticket.come_back().await,
            }
            ticket.connect(&sharing.pool, connect(driver, source)).await?;
        }

        // If its shared transaction ended without a confirmed rollback, wait for the server to release the claim.
        if let Some(deadline) = ticket.seat.message.held_until.get() {
            erased(abandoned::wait_for_release(&mut driver.slot, message, *deadline)).await?;
        }

        // Tell the consumer's loop that the work begins. With `attempts`, also record that a redelivery starts. If it
        // then has to wait until it can run alone, it gives up the queue's permit, which the others may need.
        ticket.reach(Stage::Running);
        if let Some(attempt) = attempt {
            if let Some(guard) = driver.slot.guard.take() {
                let step_aside = &mut || self.permit = None;
                driver.slot.guard = Some(erased(attempt.record_start(guard, message, step_aside)).await?);
            }
            attempt.begin_work(message);
        }
        Ok(Placement::Alone(SourceAnswer::Nothing))
    }

    /// Ends a delivery that went through the queue. The returned future waits for a slot in the consumer's concurrency
    /// limit, because the caller may go on with work that only that limit bounds.
    pub(super) fn end(mut self, driver: &mut Driver<'c, DB>) -> Option<BoxFuture<'static, ()>> {
        let ticket = self.ticket.take()?;
        driver.slot.release();
        ticket.reach(Stage::Finishing);
        Some(Box::pin(async move {
            if !ticket.counts_transactions() {
                ticket.come_back().await;
            }
        }))
    }

    /// Returns the delivery's span and metrics. They are reused if its body already ran in a shared transaction that
    /// was rolled back, and otherwise started now.
    pub(super) fn trace(&mut self, request: Request<'_>) -> Trace {
        self.ended.trace.take().unwrap_or_else(|| Trace::start(request))
    }

    /// Lends the shared transaction to this delivery's body. If `nests`, wraps it in a savepoint to get a
    /// `sqlx::Transaction`.
    ///
    /// Returns what the body needs, in the same form as after a claim of its own, and a `Turn` in which to leave the
    /// body's outcome.
    #[allow(clippy::result_large_err, reason = "a box would allocate for each duplicate")]
    pub(super) async fn begin_turn(
        &mut self,
        mut trace: Trace,
        nests: bool,
    ) -> Result<(Fresh<'_, DB>, Turn<'_, DB>), EarlyExit> {
        let ended = &mut self.ended;
        let may_run_again = false;

        // These are all set once `join` has returned a turn.
        let (Some((guard, level)), Some(ticket), Some(sharing)) = (&mut self.turn, &self.ticket, &self.sharing) else {
            let error = Error::transaction_lost();
            return Err(EarlyExit::Failed { error, may_run_again });
        };

        let (conn, cleanup) = guard.split();
        let held = if nests {
            let nested = DB::nested(conn).await;
            nested.map(|transaction| TransactionHandle::Transaction(ManuallyDrop::new(transaction)))
        } else {
            Ok(TransactionHandle::Connection(conn))
        };
        let held = match held.map_err(Error::at_begin) {
            Ok(held) => held,
            Err(error) => {
                // Keep the span, because the delivery will run again in a transaction of its own.
                ended.trace = Some(trace);
                return Err(EarlyExit::Failed { error, may_run_again });
            }
        };

        trace.claimed(&[]);
        let fresh = Fresh {
            held,
            cleanup,
            level: *level,
            trace,
            messages: Vec::new(),
            route: &sharing.route,
            received: sharing.received.as_ref(),
            pool: None,
        };
        let seat = Arc::clone(&ticket.seat);
        Ok((fresh, Turn { seat, ended }))
    }

    /// After the body ran in a shared transaction, gives the connection back, and returns a future that waits for that
    /// transaction to end. Returns `None` if the delivery had its own transaction, since its result is then already
    /// final.
    ///
    /// The future yields `Stands` after a commit, and `Void` after a rollback, when the delivery has to run again.
    pub(super) fn confirm<'a>(
        &'a mut self,
        driver: &'a mut Driver<'c, DB>,
        has_succeeded: bool,
    ) -> Option<BoxFuture<'a, GroupResult>> {
        // Without a ticket, the delivery was never queued.
        let ticket = self.ticket.as_ref()?;
        let sharing = self.sharing.as_ref()?;
        let Some((guard, _)) = self.turn.take() else {
            // It was queued, but ran in its own transaction. If that committed, the next message of its key may run.
            if has_succeeded {
                ticket.seat.succeeded();
            }
            return None;
        };

        // Return the connection with the body's outcome, and tell the consumer's loop that only the commit is left.
        ticket.report(self.ended.work.take().map(|work| Report { guard, work }));
        ticket.reach(Stage::Finishing);
        let kept = &mut self.permit;
        let trace = &mut self.ended.trace;
        Some(Box::pin(async move {
            match ticket.next(&sharing.pool).await {
                Call::Committed => {
                    // Now do what had to wait for the commit.
                    if let Some(on_commit) = driver.on_commit.take() {
                        on_commit();
                    }
                    if let Some(trace) = trace {
                        trace.processed();
                    }
                    GroupResult::Stands
                }
                Call::Unknown(cause) => {
                    let error = unknown(&cause);
                    if let Some(trace) = trace {
                        trace.failed(&error);
                    }
                    GroupResult::Unknown(error)
                }
                // It was rolled back. Keep the queue's permit for the run in a transaction of its own.
                Call::Alone(permit) => {
                    *kept = permit;
                    GroupResult::Void
                }
                // These are not sent after a turn.
                Call::Lead(_) | Call::Turn(..) | Call::CutOff | Call::Duplicate => GroupResult::Void,
            }
        }))
    }
}

pub(super) enum Placement<'c, DB: Backend> {
    Turn,
    Alone(SourceAnswer<'c, 'c, DB>),
}

fn admission<DB: Backend>(sharing: &Sharing<DB>) -> Option<Arc<dyn Admission>> {
    sharing.received.as_ref().and_then(Received::admission)
}

/// Takes a connection from the source, or from its pool if the source has been used.
fn connect<'a, 'c: 'a, DB: Backend>(
    driver: &'a mut Driver<'c, DB>,
    source: Option<Connecting<'c, DB>>,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        driver
            .connect(source.map_or(SourceAnswer::Nothing, SourceAnswer::Connecting))
            .await?;
        driver.slot.guard().await.map(drop)
    })
}

/// Starts a shared transaction on this delivery's connection, if other deliveries are waiting to join one. This
/// delivery, the leader, acquires the connection in its own task, so that the pool's `before_acquire` sees the caller's
/// context.
async fn lead<DB: Backend>(
    driver: &mut Driver<'_, DB>,
    permit: Permit<DB>,
    ticket: &Ticket<DB>,
    pool: &Pool<DB>,
) -> Call<DB> {
    let Some(guard) = ConnectionGuard::take_owned(&mut driver.slot.guard) else {
        return Call::Alone(Some(permit));
    };
    match Members::gather(permit, &ticket.seat) {
        Ok(members) => group::start(guard, pool.clone(), members),
        Err(permit) => {
            driver.slot.guard = Some(guard);
            return Call::Alone(Some(permit));
        }
    }
    ticket.next(pool).await
}

fn unknown(cause: &str) -> Error {
    Error::CommitUnknown(io::Error::new(io::ErrorKind::ConnectionAborted, cause).into())
}

thread_local! {
    /// Whether this thread is polling the body of a handler with `coalesce`. A handler that is called from that body
    /// must not queue for a shared transaction, where it could wait forever behind its own caller.
    static IN_BODY: Cell<bool> = const { Cell::new(false) };
}

/// Restores [`IN_BODY`], also after a panic.
struct InBody(bool);

impl Drop for InBody {
    fn drop(&mut self) {
        IN_BODY.set(self.0);
    }
}

/// Runs the body of a handler with `coalesce`.
pub struct Watch<DB: Backend>(pub(super) Option<Arc<Seat<DB>>>);

impl<DB: Backend> Watch<DB> {
    /// Polls the body. In a group, returns `None` if it took too long or panicked, as the group may have caused either.
    pub async fn over<F: Future>(self, body: F) -> Option<F::Output> {
        let mut body = pin!(body);
        poll_fn(|context| {
            let _outside = InBody(IN_BODY.replace(true));
            match &self.0 {
                None => body.as_mut().poll(context).map(Some),
                Some(seat) if seat.is_cut_off(context) => Poll::Ready(None),
                Some(_) => catch_unwind(AssertUnwindSafe(|| body.as_mut().poll(context).map(Some)))
                    .unwrap_or(Poll::Ready(None)),
            }
        })
        .await
    }
}
