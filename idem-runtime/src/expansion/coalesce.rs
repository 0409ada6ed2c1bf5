//! A delivery with `coalesce`: it waits in its queue, and then leads a group, has a turn in one, or runs alone.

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

use crate::attempts::attempt::Attempt;
use crate::backend::Backend;
use crate::coalescing::members::Members;
use crate::coalescing::queue::{Call, Permit, Seat};
use crate::coalescing::seat::{Claim, Report, Work};
use crate::coalescing::ticket::{Ticket, keep_order};
use crate::coalescing::{abandoned, group, queues};
use crate::error::Error;
use crate::protocol::connection::{ConnectionGuard, Held};
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::driver::{Driver, Fresh, Stopped, Taken};
use crate::protocol::failpoints;
use crate::protocol::request::{BatchEntry, MessageRequest, Request};
use crate::protocol::session::Nesting;
use crate::protocol::source::{Connecting, Sharing};
use crate::protocol::trace::Trace;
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

/// The number of a delivery's lane. Values whose numbers collide merely share a lane.
pub fn lane<L: Lane + ?Sized>(value: &L) -> u64 {
    value.number()
}

/// What a delivery with `coalesce` keeps between its runs. The fields are dropped in this order, so that the connection
/// is given up before the group learns that the member has left.
pub(super) struct Member<'c, DB: Backend> {
    /// The group's connection, during this member's turn.
    turn: Option<(Box<ConnectionGuard<'static, DB>>, Nesting)>,
    ended: TurnEnd,
    ticket: Option<Ticket<DB>>,
    permit: Option<Permit<DB>>,
    consumer: &'static str,
    lane: Option<u64>,
    /// `None` if the source cannot share a transaction.
    pub(super) sharing: Option<Sharing<DB>>,
    /// The source, for as long as the delivery has needed no connection of its own.
    connecting: Option<Connecting<'c, DB>>,
}

/// What a run leaves behind when its turn is over.
#[derive(Default)]
pub(super) struct TurnEnd {
    /// The trace goes on until the outcome is final, also through a run alone.
    pub(super) trace: Option<Trace>,
    /// `None` unless the body has returned.
    pub(super) work: Option<Work>,
}

/// A member's turn, as its run sees it.
pub(super) struct Turn<'l, DB: Backend> {
    pub(super) seat: Arc<Seat<DB>>,
    pub(super) ended: &'l mut TurnEnd,
}

/// What has become of a body's result.
pub(super) enum Confirmed {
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
            connecting: None,
        }
    }

    /// Waits until the delivery has a turn or has to run alone. Returns its source in the latter case.
    pub(super) async fn join(
        &mut self,
        (driver, mut attempt): (&mut Driver<'c, DB>, Option<&mut Attempt<DB>>),
        taken: Taken<'c, 'c, DB>,
        message: &MessageRequest<'_>,
        nests: bool,
        trace: &mut Trace,
    ) -> Result<Joined<'c, DB>, Error> {
        match taken {
            Taken::Known(decision) => return Ok(Joined::Alone(Taken::Known(decision))),
            Taken::Connecting(connecting) => self.connecting = Some(connecting),
            Taken::Nothing => {}
        }
        // A redelivery that has started before an effect may be a suspect, which needs a transaction of its own.
        let has_started = attempt.as_ref().is_some_and(|attempt| attempt.has_started);
        let may_join = self.ticket.is_none() && !has_started && !IN_BODY.get() && !failpoints::is_watched();
        let sharing = self.sharing.as_ref().filter(|_| may_join);
        let queue = sharing.and_then(|sharing| queues::of(sharing, self.consumer, message.isolation, nests));
        let (Some(sharing), Some(queue), Some(entry)) = (sharing, queue, BatchEntry::of(message)) else {
            return self.alone(driver, attempt, message, trace).await;
        };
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
            ticket
                .connect(&sharing.pool, connect(driver, self.connecting.take()))
                .await?;
            call = lead(driver, permit, ticket, &sharing.pool).await;
        }
        match call {
            Call::Turn(guard, level) => {
                ticket.reach(Stage::Running);
                if let Some(attempt) = attempt {
                    attempt.begin_work(message);
                }
                self.turn = Some((guard, level));
                return Ok(Joined::Turn);
            }
            Call::Duplicate => return Ok(Joined::Alone(Taken::Known(Decision::Duplicate(Earlier::default())))),
            Call::Unknown(cause) => return Err(unknown(&cause)),
            Call::Alone(permit) => self.permit = permit,
            Call::Lead(_) | Call::CutOff | Call::Committed => {}
        }
        self.alone(driver, attempt, message, trace).await
    }

    /// Prepares a run alone. A delivery that has been in its queue gets its connection here.
    async fn alone(
        &mut self,
        driver: &mut Driver<'c, DB>,
        mut attempt: Option<&mut Attempt<DB>>,
        message: &MessageRequest<'_>,
        trace: &mut Trace,
    ) -> Result<Joined<'c, DB>, Error> {
        let source = self.connecting.take();
        let (Some(ticket), Some(sharing)) = (&self.ticket, &self.sharing) else {
            let admission = self.sharing.as_ref().and_then(admission);
            let position = admission.as_ref().and_then(|admission| admission.take_position());
            keep_order(admission.as_deref(), position.as_ref(), Some(trace)).await?;
            return Ok(Joined::Alone(source.map_or(Taken::Nothing, Taken::Connecting)));
        };
        ticket.keep_order(Some(trace)).await?;
        if driver.slot.guard.is_none() {
            ticket.reach(Stage::Queued);
            match (&self.permit, &mut attempt) {
                (Some(_), _) => {}
                (None, Some(attempt)) => attempt.stand_by(ticket.come_back()).await?,
                (None, None) => ticket.come_back().await,
            }
            ticket.connect(&sharing.pool, connect(driver, source)).await?;
        }
        if let Some(deadline) = ticket.seat.message.held_until.get() {
            Box::pin(abandoned::wait_for_release(&mut driver.slot, message, *deadline)).await?;
        }
        ticket.reach(Stage::Running);
        if let Some(attempt) = attempt {
            if let Some(guard) = driver.slot.guard.take() {
                let step_aside = &mut || self.permit = None;
                driver.slot.guard = Some(Box::pin(attempt.record_start(guard, message, step_aside)).await?);
            }
            attempt.begin_work(message);
        }
        Ok(Joined::Alone(Taken::Nothing))
    }

    /// Ends a delivery that has been in its queue. Its caller may go on to do what only its loop's limit bounds.
    pub(super) fn end(mut self, driver: &mut Driver<'c, DB>) -> Option<BoxFuture<'static, ()>> {
        let ticket = self.ticket.take()?;
        driver.slot.release();
        ticket.reach(Stage::Finishing);
        Some(Box::pin(async move { ticket.come_back().await }))
    }

    /// The trace of the run that was void, or a new one.
    pub(super) fn trace(&mut self, request: Request<'_>) -> Trace {
        self.ended.trace.take().unwrap_or_else(|| Trace::start(request))
    }

    /// Lends the group's transaction. A `sqlx::Transaction` can only be made with a savepoint.
    pub(super) async fn begin_turn(
        &mut self,
        mut trace: Trace,
        nests: bool,
    ) -> Result<(Fresh<'_, DB>, Turn<'_, DB>), Stopped> {
        let (ended, may_run_again) = (&mut self.ended, false);
        let (Some((guard, level)), Some(ticket), Some(sharing)) = (&mut self.turn, &self.ticket, &self.sharing) else {
            let error = Error::transaction_lost();
            return Err(Stopped::Failed { error, may_run_again });
        };
        let (conn, cleanup) = guard.split();
        let held = if nests {
            let nested = DB::nested(conn).await;
            nested.map(|transaction| Held::Transaction(ManuallyDrop::new(transaction)))
        } else {
            Ok(Held::Connection(conn))
        };
        let held = match held.map_err(Error::at_begin) {
            Ok(held) => held,
            Err(error) => {
                ended.trace = Some(trace);
                return Err(Stopped::Failed { error, may_run_again });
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
        };
        let seat = Arc::clone(&ticket.seat);
        Ok((fresh, Turn { seat, ended }))
    }

    /// After a turn, returns the connection to the group, and waits for the group's end. Any other run is final.
    pub(super) fn confirm<'a>(
        &'a mut self,
        driver: &'a mut Driver<'c, DB>,
        has_succeeded: bool,
    ) -> Option<BoxFuture<'a, Confirmed>> {
        let (ticket, sharing) = (self.ticket.as_ref()?, self.sharing.as_ref()?);
        let Some((guard, _)) = self.turn.take() else {
            if has_succeeded {
                ticket.seat.succeeded();
            }
            return None;
        };
        ticket.report(self.ended.work.take().map(|work| Report { guard, work }));
        ticket.reach(Stage::Finishing);
        let (kept, trace) = (&mut self.permit, &mut self.ended.trace);
        Some(Box::pin(async move {
            match ticket.next(&sharing.pool).await {
                Call::Committed => {
                    driver.on_commit.take().into_iter().for_each(|on_commit| on_commit());
                    trace.iter_mut().for_each(Trace::processed);
                    Confirmed::Stands
                }
                Call::Unknown(cause) => {
                    let error = unknown(&cause);
                    if let Some(trace) = trace {
                        trace.failed(&error);
                    }
                    Confirmed::Unknown(error)
                }
                Call::Alone(permit) => {
                    *kept = permit;
                    Confirmed::Void
                }
                Call::Lead(_) | Call::Turn(..) | Call::CutOff | Call::Duplicate => Confirmed::Void,
            }
        }))
    }
}

pub(super) enum Joined<'c, DB: Backend> {
    Turn,
    Alone(Taken<'c, 'c, DB>),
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
        driver.connect(source.map_or(Taken::Nothing, Taken::Connecting)).await?;
        driver.slot.guard().await.map(drop)
    })
}

/// Gives the leader's connection to a group, if others are waiting. The leader takes the connection in its own task, so
/// that the pool's `before_acquire` sees the caller's context.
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
    /// Whether this thread is polling the body of a handler with `coalesce`. A call from there must not wait in a queue,
    /// where it could be behind its own caller.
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
    /// In a group, returns `None` if the body has taken too long or has panicked. The group may be the cause of either.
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
