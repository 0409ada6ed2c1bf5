//! The glue between the attribute's expansion and the driver: [`Runs`] begins a run, and [`Running`] lends the
//! transaction to the body and finishes. `sequence.rs` shows the order of the steps.
//!
//! The compiler checks and compiles an `async fn` again for each handler that awaits it, down to the last future that
//! it contains. So the steps return boxed futures, and do their work in entries, which the library compiles.

use std::any::TypeId;
use std::future::{self, Ready, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, Either};
use sqlx::{Pool, Transaction};

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::delivery::outcome::Outcome;
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::expansion::coalesce::{GroupResult, Member, Placement, Turn, Watch};
use crate::expansion::ended::{Ended, Failed, Origin};
use crate::expansion::kept::{CloneFn, Kept};
use crate::expansion::site::{SharingCall, Site};
use crate::features::attempts::attempt::Attempt;
use crate::features::coalescing::seat::Work;
#[cfg(feature = "effects")]
use crate::features::effects::read::Fence;
use crate::message::replay::Codec;
use crate::protocol::claimant::Claimant;
use crate::protocol::connection::{Cleanup, TransactionHandle};
use crate::protocol::driver::{Begin, Driver, EarlyExit, Fresh, Hold, SourceAnswer};
use crate::protocol::request::Request;
use crate::protocol::source::Source;
use crate::protocol::steps::{Body, Nesting, Steps};
use crate::protocol::trace::{SharedSpan, Trace};
use crate::util::erased::erased;
use crate::verdict::received::Received;
use crate::verdict::settings::{Caller, HandlerSettings};

/// Looks into a body's error, as far as its type allows.
pub(super) type Classify<E> = fn(&E) -> BodyError;

/// The runs of one delivery, and its connection between them. Only with `retries` or `coalesce` is there more than
/// one run.
pub struct Runs<'c, DB: Backend> {
    pub(super) driver: Driver<'c, DB>,
    /// Set for a handler with `attempts`.
    pub(super) attempt: Option<Box<Attempt<DB>>>,
    /// Set for a handler with `coalesce`.
    member: Option<Box<Member<'c, DB>>>,
    number: u32,
    /// Whether BEGIN may be sent in the same round trip as the claim. That creates no `sqlx::Transaction`, so it is
    /// only possible if the handler needs none.
    pipelines: bool,
    is_logged_by_service: bool,
    site: Option<&'static Site>,
    /// Set if another handler shares this one's consumer by accident, and this call has to allow for that.
    sharing_call: Option<Arc<SharingCall>>,
    /// Set for a handler with `timeout` or `backoff`.
    settings: Option<&'static HandlerSettings>,
    /// The conditions to check inside the transaction: one for each effect that was skipped, or whose result another
    /// request may use up.
    #[cfg(feature = "effects")]
    pub(super) fences: Vec<Fence>,
}

impl<'c, DB: Backend> Runs<'c, DB> {
    /// `P` is the handler's transaction type. It has no bound: with one, rustc would report a wrong type twice.
    pub fn of<P: ?Sized + 'static>() -> Self {
        Self {
            driver: Driver::new(),
            attempt: None,
            member: None,
            number: 0,
            pipelines: TypeId::of::<P>() != TypeId::of::<Transaction<'static, DB>>(),
            is_logged_by_service: false,
            site: None,
            sharing_call: None,
            settings: None,
            #[cfg(feature = "effects")]
            fences: Vec::new(),
        }
    }

    /// Notes that this handler is called.
    pub fn called_at(&mut self, site: &'static Site) {
        self.site = Some(site);
    }

    /// Lets the delivery share its transaction. Those with the same lane do so one group at a time.
    pub fn coalesce(&mut self, consumer: &'static str, lane: Option<u64>) {
        self.member = Some(Box::new(Member::new(consumer, lane)));
    }

    /// Gives the delivery its handler's `timeout` and `backoff`.
    pub fn settings(&mut self, settings: &'static HandlerSettings) {
        self.settings = Some(settings);
    }

    /// Keeps an effect's `mut` result for the body. If it cannot be cloned, the delivery shares no transaction.
    pub fn keep<T>(&mut self, clone: CloneFn<T>, result: T) -> Kept<T> {
        if clone.is_none()
            && let Some(member) = &mut self.member
        {
            member.runs_alone = true;
        }
        Kept {
            result: Some(result),
            clone,
        }
    }

    /// Returns the result of a run once it is final, or `None` if the run's group was rolled back.
    pub async fn confirm<T, E>(&mut self, ended: Ended<T, E>) -> Option<Ended<T, E>> {
        let has_succeeded = ended.result.is_ok();
        let member = self.member.as_mut();
        let Some(confirming) = member.and_then(|member| confirm(member, &mut self.driver, has_succeeded)) else {
            return Some(ended);
        };
        match confirming.await {
            GroupResult::Stands => Some(ended),
            GroupResult::Unknown(error) => Some(ended.with(Err(error))),
            GroupResult::Void => None,
        }
    }

    /// Begins a transaction and claims the message. Returns the open transaction, in which to run the body. `Err` is
    /// the result of a delivery that has no body to run, such as a duplicate or a failed claim.
    ///
    /// Only the first run passes a `source`. `failed` converts an error to the handler's type. With a codec, a
    /// duplicate returns the stored value.
    pub fn begin<'l, S, T: 'l, E: 'l>(
        &'l mut self,
        source: Option<S>,
        request: Result<Request<'l>, Error>,
        failed: Failed<E>,
        codec: Option<Codec<T>>,
    ) -> BoxFuture<'l, BeginResult<'l, DB, T, E>>
    where
        S: Source<'c, Database = DB> + 'l,
    {
        Box::pin(async move {
            let request = match request {
                Ok(request) if request.len() > 0 => request,
                // An empty batch has nothing to claim.
                Ok(_) => return Err(Ended::new(failed)),
                Err(error) => return Err(Ended::new(failed).with(Err(error))),
            };

            // Ask to send the claim with another delivery's COMMIT (`Chained`), which saves a round trip. A delivery
            // with `coalesce` may not make its own claim, so it only sends BEGIN and the claim together.
            let begin = if self.member.is_none() {
                Begin::Chained
            } else {
                Begin::Pipelined
            };
            let taken = self.take(source, request, begin);
            let (result, may_run_again) = match start(self, taken, request).await {
                Ok(open) => {
                    return Ok(Running {
                        open,
                        closed: None,
                        failed,
                        codec,
                    });
                }
                Err(EarlyExit::Skipped(decision, trace)) => (Outcome::from_decision(&decision, codec, trace), false),
                Err(EarlyExit::Failed { error, may_run_again }) => (Err(error), may_run_again),
            };

            // No body ran, so none of the messages counts as new.
            let ended = Ended {
                fresh: vec![false; request.len()],
                may_run_again,
                ..Ended::new(failed)
            };
            Err(ended.with(result))
        })
    }

    /// Claims the message, and runs the fences: checks that what the effects decided before the transaction, such as a
    /// skip, still holds.
    #[allow(clippy::result_large_err, reason = "a box would allocate for each duplicate")]
    async fn start<'l>(
        &'l mut self,
        taken: SourceAnswer<'c, 'c, DB>,
        request: Request<'l>,
    ) -> Result<Open<'l, DB>, EarlyExit> {
        #[cfg(feature = "effects")]
        let fences = self.fences.clone();
        let sharing_call = self.sharing_call.clone();
        let claimed = self.claim(taken, request).await;
        let open = match sharing_call {
            Some(call) => erased(refuse_duplicates(&call, claimed)).await?,
            None => claimed?,
        };
        #[cfg(feature = "effects")]
        if !fences.is_empty() {
            return open.pass(fences).await;
        }
        Ok(open)
    }

    /// Connects, begins a transaction and inserts the claim. With `coalesce`, it may instead join a transaction that
    /// several deliveries share, which does not count as a try in `number`.
    #[allow(clippy::result_large_err, reason = "a box would allocate for each duplicate")]
    async fn claim<'l>(
        &'l mut self,
        taken: SourceAnswer<'c, 'c, DB>,
        request: Request<'l>,
    ) -> Result<Open<'l, DB>, EarlyExit> {
        // `member` is set with `coalesce`. Wait in its queue for a turn in a shared transaction, or to run alone.
        let (taken, trace) = match (self.member.as_deref_mut(), request) {
            (Some(member), Request::Message(message)) => {
                let mut trace = member.trace(request).logged_by_service(self.is_logged_by_service);
                // A handler that needs a `sqlx::Transaction` cannot pipeline BEGIN. In a shared one, it gets a
                // savepoint.
                let nests = !self.pipelines;
                let attempt = self.attempt.as_deref_mut();
                match erased(member.join(&mut self.driver, attempt, taken, message, nests, &mut trace)).await {
                    Ok(Placement::Alone(taken)) => (taken, trace),
                    Ok(Placement::Turn) => {
                        let (fresh, turn) = erased(member.begin_turn(trace, nests)).await?;
                        return Ok(Open::new(fresh, request, 1, Some(turn)));
                    }
                    Err(error) => {
                        trace.failed(&error);
                        let may_run_again = false;
                        return Err(EarlyExit::Failed { error, may_run_again });
                    }
                }
            }
            _ => (
                taken,
                Trace::start(request).logged_by_service(self.is_logged_by_service),
            ),
        };

        // The delivery runs in a transaction of its own.
        self.number += 1;
        if self.number > 1 {
            Trace::runs_again(Some(request.consumer()));
        }

        // With `attempts`, connecting also records that a redelivery starts.
        let taken = Attempt::counted(self.attempt.as_deref_mut(), taken, request);
        let held_as = if self.pipelines {
            Hold::Connection
        } else {
            Hold::Transaction
        };
        let fresh = self.driver.start(taken, request, trace, held_as).await?;
        if let Some(attempt) = &mut self.attempt {
            // The body runs next, so a failure from now on can cost an attempt.
            attempt.has_run_body = true;
        }
        Ok(Open::new(fresh, request, self.number, None))
    }

    #[cfg(feature = "effects")]
    pub(super) fn trace(&self, request: Request<'_>) -> Trace {
        Trace::start(request).logged_by_service(self.is_logged_by_service)
    }

    /// Asks the source of connections about the request, which gives a cached answer or a future that connects.
    /// `source` is `None` if an earlier try or an effect has already used it.
    pub(super) fn take<S: Source<'c, Database = DB>>(
        &mut self,
        source: Option<S>,
        request: Request<'_>,
        begin: Begin,
    ) -> SourceAnswer<'c, 'c, DB> {
        let begin = if self.pipelines { begin } else { Begin::Separate };
        source.map_or(SourceAnswer::Nothing, |source| {
            self.meet_caller(source.received(), source.shared_pool());
            let without_table = self.sharing_call.clone().filter(|call| !call.note_table());
            if let Some(member) = &mut self.member {
                member.sharing = source.sharing();
            }
            match without_table {
                // Show the source the request, but ignore its cache, because only a connection can find the table.
                Some(call) => {
                    source.look_up(request);
                    SourceAnswer::Connecting(call.connect(source.connect()))
                }
                None => self.driver.look_up(source, request, begin),
            }
        })
    }

    /// Fails if a message that has a claim may not be a duplicate, because another handler has the same consumer.
    #[cfg_attr(not(feature = "effects"), allow(dead_code, reason = "only effects use it"))]
    pub(super) fn check_sharing(&self) -> Result<(), Error> {
        self.sharing_call.as_ref().map_or(Ok(()), |call| call.check())
    }

    /// Notes who has called the handler, and passes the handler's own settings on to that caller.
    fn meet_caller(&mut self, received: Option<&Received>, pool: Option<&Pool<DB>>) {
        let mut caller = Caller::Other;
        if let Some(received) = received {
            let mut trail = received.trail();
            trail.settings = self.settings.or(trail.settings);
            self.is_logged_by_service = trail.is_logged_by_service;
            caller = if trail.is_logged_by_service {
                Caller::Service
            } else {
                Caller::Loop
            };
        }
        if let Some(site) = self.site
            && !self.is_logged_by_service
        {
            self.sharing_call = site.note_call_without_service(pool);
        }
        if let Some(settings) = self.settings {
            settings.warn_if_ignored(caller);
        }
    }

    /// Ends the delivery, after its last run.
    pub fn end(&mut self) -> BoxFuture<'_, ()> {
        end(self)
    }
}

type BeginResult<'l, DB, T, E> = Result<Running<'l, DB, T, E>, Ended<T, E>>;

/// A delivery whose body has to run.
pub struct Running<'l, DB: Backend, T, E> {
    open: Open<'l, DB>,
    /// Set once [`close`](Self::close) has ended the transaction.
    closed: Option<CloseResult>,
    failed: Failed<E>,
    codec: Option<Codec<T>>,
}

impl<'l, DB: Backend, T, E> Running<'l, DB, T, E> {
    /// The handler's transaction, as the type that the handler declares.
    pub fn transaction<P>(&mut self) -> &mut P
    where
        P: TransactionParameter<'l, Database = DB> + ?Sized,
    {
        P::of(&mut self.open.tx)
    }

    /// The delivery's span, for the body to run in.
    pub fn span(&self) -> SharedSpan {
        self.open.trace.share()
    }

    /// Returns the wrapper through which the body of a handler with `coalesce` is polled.
    pub fn watch(&self) -> Watch<DB> {
        Watch(self.open.turn.as_ref().map(|turn| Arc::clone(&turn.seat)))
    }

    /// Ends a turn whose body timed out or panicked. The result is a placeholder, since the group rolls back.
    pub fn cut_off(self) -> Ended<T, E> {
        if let Some(turn) = self.open.turn {
            turn.ended.trace = Some(self.open.trace);
        }
        Ended::new(self.failed).with(Err(Error::transaction_lost()))
    }

    /// The fresh messages of the batch, in order.
    pub fn fresh<M>(&self, messages: Vec<M>) -> Vec<M> {
        if let Request::Message(_) = self.open.request {
            return messages;
        }
        let messages = messages.into_iter().zip(&self.open.fresh);
        messages
            .filter(|(_, is_fresh)| **is_fresh)
            .map(|(message, _)| message)
            .collect()
    }

    /// After `Ok`, stores the value if there is a codec, seals and commits; otherwise rolls back.
    /// [`finish`](Self::finish) then reports how that went. A handler with `coalesce` must not call this.
    ///
    /// The future does not borrow the result, which need not be `Sync`.
    pub fn close(&mut self, result: &Result<T, E>, classify: Classify<E>) -> BoxFuture<'_, ()> {
        let body = self.end_body(result, classify);
        self.open.close_in_place(body, &mut self.closed)
    }

    /// Ends the transaction as [`close`](Self::close) does, unless that was called, and returns the run's result.
    pub fn finish(mut self, result: Result<T, E>, classify: Classify<E>) -> Finishing<'l, T, E> {
        let fresh = if result.is_ok() {
            self.open.fresh.clone()
        } else {
            Vec::new()
        };
        let closing = if let Some(closed) = self.closed.take() {
            Either::Left(future::ready(closed))
        } else {
            let body = self.end_body(&result, classify);
            Either::Right(self.open.close(body))
        };
        Finishing {
            ended: Ended {
                result: result.map(Outcome::Processed).map_err(Origin::Body),
                fresh,
                ..Ended::new(self.failed)
            },
            closing,
        }
    }

    /// Notes that the body has ended, and returns what the transaction's end has to know about its result.
    fn end_body(&mut self, result: &Result<T, E>, classify: Classify<E>) -> Body {
        match result {
            Ok(value) => {
                self.open.trace.committing();
                Body::Succeeded(self.codec.take().map(|codec| (codec.encode)(value)))
            }
            Err(error) => Body::Failed(classify(error)),
        }
    }
}

/// The part of a run that does not depend on the handler's types.
struct Open<'l, DB: Backend> {
    tx: Tx<'l, DB>,
    cleanup: &'l mut Cleanup<DB>,
    level: Nesting,
    trace: Trace,
    request: Request<'l>,
    /// For a batch, whether each message is new, and not a duplicate.
    fresh: Vec<bool>,
    pool: Option<Pool<DB>>,
    /// Set if the transaction is shared with other deliveries (`coalesce`).
    turn: Option<Turn<'l, DB>>,
}

#[derive(Default)]
struct CloseResult {
    /// Why the work of a body that succeeded is not known to be committed, or why a body has really failed.
    error: Option<Error>,
    may_run_again: bool,
}

impl<'l, DB: Backend> Open<'l, DB> {
    /// Wraps a transaction that holds a new claim, and builds the `Tx` that the body gets. `turn` is set if the
    /// transaction is shared with other deliveries.
    fn new(fresh: Fresh<'l, DB>, request: Request<'l>, attempt: u32, turn: Option<Turn<'l, DB>>) -> Self {
        if DB::MOST_WRITERS == 1
            && let Some(admission) = fresh.received.and_then(Received::admission)
        {
            admission.holds_only_writer();
        }
        Self {
            tx: Tx {
                transaction: fresh.held,
                consumer: request.consumer(),
                keys: request.names(&fresh.messages),
                attempt,
                received: fresh.received.cloned(),
                route: fresh.route.clone(),
                #[cfg(feature = "outbox")]
                events: request.pending(&fresh.messages, fresh.route.clone()),
            },
            cleanup: fresh.cleanup,
            level: fresh.level,
            trace: fresh.trace,
            request,
            fresh: fresh.messages,
            pool: fresh.pool,
            turn,
        }
    }

    /// Checks in the transaction that skipping each effect is still right. If not, the run ends as if its body failed.
    #[cfg(feature = "effects")]
    fn pass(mut self, fences: Vec<Fence>) -> BoxFuture<'l, Result<Self, EarlyExit>> {
        Box::pin(async move {
            for fence in fences {
                if let Err(error) = fence.pass::<DB>(self.tx.transaction.connection()).await {
                    let closed = self.close(Body::Failed(BodyError::from_error(&error))).await;
                    return Err(EarlyExit::Failed {
                        error: closed.error.unwrap_or(error),
                        may_run_again: closed.may_run_again,
                    });
                }
            }
            Ok(self)
        })
    }

    /// Commits or rolls back the transaction. If it is shared with other deliveries, only hands over the body's outcome
    /// and events, and the group ends it later.
    ///
    /// The result has the error, if there is one, and says whether the delivery may run again.
    fn close(self, body: Body) -> BoxFuture<'l, CloseResult> {
        self.pass_on_failure(&body);
        if let Some(Turn { ended, .. }) = self.turn {
            ended.trace = Some(self.trace);
            ended.work = Some(Work {
                body,
                #[cfg(feature = "outbox")]
                events: self.tx.events,
            });
            return Box::pin(poll_fn(|_| Poll::Ready(CloseResult::default())));
        }
        close(self, body)
    }

    /// Like [`close`](Self::close), for a transaction that is not shared. Leaves the result in `closed`.
    fn close_in_place<'a>(&'a mut self, body: Body, closed: &'a mut Option<CloseResult>) -> BoxFuture<'a, ()> {
        self.pass_on_failure(&body);
        close_in_place(self, body, closed)
    }

    fn pass_on_failure(&self, body: &Body) {
        if let (Body::Failed(error), Some(received)) = (body, &self.tx.received) {
            let mut trail = received.trail();
            trail.has_failed_body = true;
            trail.advice = error.advice;
        }
    }

    async fn end_transaction(&mut self, body: Body) -> CloseResult {
        // Let the consumer start its next message now, so that a claim is waiting when the next COMMIT is sent.
        if matches!(body, Body::Succeeded(_))
            && self.cleanup.may_chain()
            && let Some(admission) = self.tx.received.as_ref().and_then(Received::admission)
        {
            admission.commit_starts();
        }

        let claimant = Claimant {
            consumer: self.request.consumer(),
            key: self.request.message_name(),
            fresh: &self.fresh,
            fresh_keys: &self.tx.keys,
            received: self.tx.received.as_ref(),
            pool: self.pool.as_ref(),
        };
        let mut steps = Steps::new(self.tx.transaction.connection(), self.cleanup, self.level).claimed_by(&claimant);
        let error = match body {
            Body::Succeeded(value) => {
                // If the body has a value to store, list the claims that get it.
                let keys = match value {
                    Some(_) => self.request.keys_with_value(),
                    None => Vec::new(),
                };
                #[cfg(feature = "outbox")]
                steps.publishes(&self.tx.events);
                steps
                    .finish(value, claimant.consumer, &keys, &mut self.trace)
                    .await
                    .err()
            }
            Body::Failed(error) => erased(steps.fail(error, &mut self.trace)).await,
        };
        CloseResult {
            error,
            may_run_again: self.level.may_run_again(self.cleanup),
        }
    }
}

/// Turns a duplicate into an error if its claim may be another handler's. A batch that has one is rolled back.
#[allow(clippy::result_large_err, reason = "a box would allocate for each duplicate")]
async fn refuse_duplicates<'l, DB: Backend>(
    call: &SharingCall,
    claimed: Result<Open<'l, DB>, EarlyExit>,
) -> Result<Open<'l, DB>, EarlyExit> {
    let Err(error) = call.check() else {
        return claimed;
    };
    match claimed {
        Ok(open) if open.fresh.contains(&false) => {
            open.close(Body::Failed(BodyError::from_error(&error))).await;
        }
        Err(EarlyExit::Skipped(_, mut trace)) => trace.failed(&error),
        other => return other,
    }
    let may_run_again = false;
    Err(EarlyExit::Failed { error, may_run_again })
}

entry! {
    fn start<'l, 'c, DB: Backend>(
        runs: &'l mut Runs<'c, DB>,
        taken: SourceAnswer<'c, 'c, DB>,
        request: Request<'l>,
    ) -> BoxFuture<'l, Result<Open<'l, DB>, EarlyExit>> {
        Box::pin(runs.start(taken, request))
    }
}

entry! {
    fn close<'l, DB: Backend>(open: Open<'l, DB>, body: Body) -> BoxFuture<'l, CloseResult> {
        let mut open = open;
        Box::pin(async move { open.end_transaction(body).await })
    }
}

entry! {
    fn close_in_place<'a, DB: Backend>(
        open: &'a mut Open<'_, DB>,
        body: Body,
        closed: &'a mut Option<CloseResult>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move { *closed = Some(open.end_transaction(body).await) })
    }
}

entry! {
    fn confirm<'a, 'c, DB: Backend>(
        member: &'a mut Member<'c, DB>,
        driver: &'a mut Driver<'c, DB>,
        has_succeeded: bool,
    ) -> Option<BoxFuture<'a, GroupResult>> {
        member.confirm(driver, has_succeeded)
    }
}

entry! {
    fn end<'a, DB: Backend>(runs: &'a mut Runs<'_, DB>) -> BoxFuture<'a, ()> {
        if let Some(ending) = runs.member.take().and_then(|member| member.end(&mut runs.driver)) {
            return ending;
        }
        match &mut runs.driver.slot.guard {
            Some(guard) => Box::pin(guard.after_transaction()),
            // Boxing a zero-sized future does not allocate, which matters for each duplicate that is answered from
            // memory.
            None => Box::pin(poll_fn(|_| Poll::Ready(()))),
        }
    }
}

/// The future of [`Running::finish`]. The body's result stays outside the box, since it need not be `Send`.
#[must_use]
pub struct Finishing<'l, T, E> {
    closing: Either<Ready<CloseResult>, BoxFuture<'l, CloseResult>>,
    ended: Ended<T, E>,
}

// This future is `Unpin` whatever `T` and `E` are, because it only moves the body's result, and never pins it.
impl<T, E> Unpin for Finishing<'_, T, E> {}

impl<T, E> Future for Finishing<'_, T, E> {
    type Output = Ended<T, E>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Ended<T, E>> {
        let CloseResult { error, may_run_again } = ready!(Pin::new(&mut self.closing).poll(context));
        let empty = Ended::new(self.ended.failed);
        let mut ended = std::mem::replace(&mut self.ended, empty);
        ended.may_run_again = may_run_again;
        Poll::Ready(match error {
            Some(error) => ended.with(Err(error)),
            None => ended,
        })
    }
}

/// A type that a handler can declare for its transaction, behind `&mut`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a connection or transaction of sqlx 0.9, or idem's feature for its database is off",
    label = "expected a connection or a `sqlx::Transaction`",
    note = "declare the parameter as `&mut PgConnection`, `&mut MySqlConnection`, `&mut SqliteConnection`, `&mut sqlx::Transaction<'_, DB>` or `&mut idem::Tx<'_, DB>`, and enable the feature of that database",
    note = "idem needs sqlx 0.9: if the type is right, another version may be in the tree (`cargo tree -d`)"
)]
pub trait TransactionParameter<'t> {
    type Database: Backend;

    fn of<'a>(tx: &'a mut Tx<'t, Self::Database>) -> &'a mut Self;
}

/// The database of a transaction parameter.
pub type DatabaseOf<P> = <P as TransactionParameter<'static>>::Database;

#[diagnostic::do_not_recommend]
impl<'t, DB: Backend> TransactionParameter<'t> for Transaction<'t, DB> {
    type Database = DB;

    fn of<'a>(tx: &'a mut Tx<'t, DB>) -> &'a mut Self {
        match &mut tx.transaction {
            TransactionHandle::Transaction(transaction) => transaction,
            TransactionHandle::Connection(_) => unreachable!("`Runs::of` does not pipeline BEGIN for such a handler"),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<'t, DB: Backend> TransactionParameter<'t> for Tx<'t, DB> {
    type Database = DB;

    fn of<'a>(tx: &'a mut Tx<'t, DB>) -> &'a mut Self {
        tx
    }
}
