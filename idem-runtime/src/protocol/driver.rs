//! Runs the steps that all deliveries share, whether they come from the attribute, `once`, `claim` or a batch.
//!
//! 1. [`Driver::look_up`] asks the source's memory.
//! 2. [`Driver::start`] connects, begins and claims. A claim that is not fresh ends its transaction at once.
//! 3. The caller runs the body.
//! 4. [`Steps::finish`] stores the value, writes the events, seals and commits, or else rolls back.
//!
//! A delivery may be dropped at any `await`. The methods of [`ConnectionGuard`] and `Armed` record beforehand what such
//! a drop has to undo.

use futures_util::future::BoxFuture;
use sqlx::Pool;
use sqlx::SqlStr;

use crate::backend::Backend;
use crate::backend::options::{GroupOptions, Isolation};
use crate::backend::route::Route;
use crate::error::Error;
use crate::protocol::connection::{Cleanup, ConnectionGuard, OnCommit, TransactionHandle};
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::placeholders;
use crate::protocol::request::Request;
use crate::protocol::slot::ConnectionSlot;
use crate::protocol::source::{Cached, Source};
use crate::protocol::steps::{Nesting, Steps};
use crate::protocol::trace::Trace;
use crate::protocol::watchdog::Watch;
use crate::util::erased::erased;
use crate::util::sqlx_internals::nesting;
use crate::verdict::received::Received;

/// Takes a connection for a delivery, begins the transaction and inserts the claim. It then holds the connection until
/// the delivery ends.
pub(crate) struct Driver<'c, DB: Backend> {
    pub(crate) slot: ConnectionSlot<'c, DB>,
    /// A callback that adds the message to the source's in-memory cache once the transaction has committed.
    pub(crate) on_commit: Option<OnCommit>,
}

/// What a delivery got from its source.
pub(crate) enum SourceAnswer<'a, 'c, DB: Backend> {
    /// The source was already consumed, by an earlier run of this delivery or by the call of an effect. The driver's
    /// slot provides the connection.
    Nothing,
    /// The source's in-memory cache already knows the message, so the delivery needs no connection.
    Known(Decision),
    Connecting(BoxFuture<'a, Result<ConnectionGuard<'c, DB>, Error>>),
}

/// The fastest way of sending BEGIN that a delivery can use. The delivery's source of connections may choose a slower
/// one.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Begin {
    /// In a round trip of its own, as a `sqlx::Transaction` needs.
    Separate,
    /// Together with the claim.
    Pipelined,
    /// Together with the claim, in the round trip of another delivery's COMMIT. This delivery must send nothing before
    /// its claim.
    Chained,
}

/// How the caller wants to hold the transaction.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Hold {
    /// As the guard's connection, so that the caller can take the guard away.
    Connection,
    /// As a `sqlx::Transaction`, which some handlers declare. BEGIN then needs a round trip of its own, and the cheaper
    /// form of the transaction checks cannot be used.
    Transaction,
}

/// Why a delivery has no body to run.
pub(crate) enum EarlyExit {
    /// The message is a duplicate or a stale version. The caller reports the outcome to the `Trace` (metrics and logs),
    /// because decoding a stored value may still fail.
    Skipped(Decision, Trace),
    Failed {
        error: Error,
        may_run_again: bool,
    },
}

/// An open transaction with a fresh claim.
pub(crate) struct Fresh<'l, DB: Backend> {
    pub(crate) held: TransactionHandle<'l, DB>,
    pub(crate) cleanup: &'l mut Cleanup<DB>,
    pub(crate) level: Nesting,
    pub(crate) trace: Trace,
    /// For a batch, whether each message is fresh.
    pub(crate) messages: Vec<bool>,
    pub(crate) route: &'l Route,
    pub(crate) received: Option<&'l Received>,
    /// The pool that the connection came from, unless the caller holds the connection.
    pub(crate) pool: Option<Pool<DB>>,
}

impl<'c, DB: Backend> Driver<'c, DB> {
    pub(crate) fn new() -> Self {
        Self {
            slot: ConnectionSlot::new(),
            on_commit: None,
        }
    }

    /// Asks the source for a connection, unless its in-memory cache already knows the message.
    pub(crate) fn look_up<S>(&mut self, source: S, request: Request<'_>, begin: Begin) -> SourceAnswer<'c, 'c, DB>
    where
        S: Source<'c, Database = DB>,
    {
        self.on_commit = match source.look_up(request) {
            Cached::Duplicate => return SourceAnswer::Known(Decision::Duplicate(Earlier::default())),
            Cached::Stale => return SourceAnswer::Known(Decision::Stale),
            Cached::Unknown(on_commit) => on_commit,
        };
        SourceAnswer::Connecting(match begin {
            Begin::Separate => source.connect(),
            Begin::Pipelined => source.connect_pipelined(),
            Begin::Chained => source.connect_chained(request),
        })
    }

    /// Waits for the connection and stores it in the slot. Returns `Some` instead if the cache knew the decision.
    pub(crate) async fn connect(&mut self, taken: SourceAnswer<'_, 'c, DB>) -> Result<Option<Decision>, Error> {
        match taken {
            SourceAnswer::Nothing => {}
            SourceAnswer::Known(decision) => return Ok(Some(decision)),
            SourceAnswer::Connecting(connecting) => self.slot.open(connecting.await?),
        }
        Ok(None)
    }

    /// Connects, begins a transaction and claims the message. Returns the open transaction if the message is new, and
    /// otherwise why there is no body to run: a duplicate, a stale version or an error.
    ///
    /// `taken` is what the source provided: a connection attempt, or a cached answer. `held_as` says whether the body
    /// needs a `sqlx::Transaction` or only a connection.
    #[allow(clippy::result_large_err, reason = "a box would allocate for each duplicate")]
    pub(crate) async fn start<'l>(
        &'l mut self,
        taken: SourceAnswer<'_, 'c, DB>,
        request: Request<'_>,
        mut trace: Trace,
        held_as: Hold,
    ) -> Result<Fresh<'l, DB>, EarlyExit> {
        // The source's in-memory cache already knows the message, so no connection is needed.
        if let SourceAnswer::Known(decision) = taken {
            return Err(match placeholders::check(request, Ok(decision)) {
                Ok(decision) => EarlyExit::Skipped(decision, trace),
                Err(error) => {
                    trace.failed(&error);
                    let may_run_again = false;
                    EarlyExit::Failed { error, may_run_again }
                }
            });
        }

        // Whether `retries` may repeat the delivery after an error. It may not inside the caller's transaction, or if
        // the connection has to be closed.
        let mut may_run_again = false;
        let mut pool = None;
        let started = trace.within(async {
            self.connect(taken).await?;
            self.slot.guard().await?;
            let guard = self.slot.guard.as_mut().ok_or_else(Error::transaction_lost)?;
            pool = guard.pool().cloned();
            let (held, cleanup, level, decision) = claim(guard, request, self.on_commit.take(), held_as).await?;
            may_run_again = level.may_run_again(cleanup);
            Ok((held, cleanup, level, decision?, &self.slot.route, &self.slot.received))
        });
        let (held, cleanup, level, decision, route, received) = match started.await {
            Ok(started) => started,
            Err(error) => {
                trace.failed(&error);
                return Err(EarlyExit::Failed { error, may_run_again });
            }
        };

        // Run the body if the message is new, or if any message of a batch is. For a batch, `messages` says which.
        let messages = match decision {
            Decision::Fresh => Vec::new(),
            Decision::FreshOf(messages) if messages.contains(&true) => messages,
            decision => {
                if let Some(received) = received {
                    received.note_duplicate(&decision);
                }
                return Err(EarlyExit::Skipped(decision, trace));
            }
        };
        trace.claimed(&messages);

        // In the replay of a dead letter, let the replayer know that a handler found the message to be new.
        if let Some(replayed) = received.as_ref().filter(|received| received.0.letter.is_some()) {
            replayed.trail().was_fresh = true;
        }
        Ok(Fresh {
            held,
            cleanup,
            level,
            trace,
            messages,
            route,
            received: received.as_ref(),
            pool,
        })
    }
}

/// A transaction that has begun, and the result of its claim.
type ClaimedTransaction<'l, DB> = (
    TransactionHandle<'l, DB>,
    &'l mut Cleanup<DB>,
    Nesting,
    Result<Decision, Error>,
);

/// Begins a transaction and claims. The future is boxed, because it is large and a cached duplicate never needs it.
///
/// Returns the transaction, the state for cleaning it up, its nesting level, and the claim's own result. The outer
/// `Err` means that no transaction was begun.
fn claim<'a, 'l: 'a, DB: Backend>(
    guard: &'l mut ConnectionGuard<'_, DB>,
    request: Request<'a>,
    on_commit: Option<OnCommit>,
    held_as: Hold,
) -> BoxFuture<'a, Result<ClaimedTransaction<'l, DB>, Error>> {
    erased(async move {
        let (level, (mut held, cleanup)) = if held_as == Hold::Transaction {
            // The handler wants a `sqlx::Transaction`, so sqlx has to begin it. Until `_watch` is dropped, the pool's
            // watchdog gives up on a server that does not answer.
            let _watch = Watch::claim(guard.watched_pool(), request.wait());
            let level = prepare(guard, request).await?;
            let begun = guard.begin_transaction(level.outer, level.begin::<DB>(request)).await;
            (level, begun.map_err(Error::at_begin)?)
        } else {
            // The handler only needs a connection, so BEGIN may be sent together with the claim.
            let level = begin(guard, request).await?;
            let (conn, cleanup) = guard.split();
            (level, (TransactionHandle::Connection(conn), cleanup))
        };
        let mut steps = Steps::new(held.connection(), cleanup, level);

        // Register the callback with which the source's cache remembers the message once it is committed.
        steps.armed.on_commit(on_commit);
        let decision = steps.claim(request).await;
        Ok((held, cleanup, level, decision))
    })
}

/// Begins a delivery's transaction, or its savepoint, on the guard's connection.
pub(crate) async fn begin<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    request: Request<'_>,
) -> Result<Nesting, Error> {
    begin_with(guard, request, None).await
}

/// Begins the delivery's transaction, or a savepoint in the caller's, and returns its nesting level. `statement`
/// replaces the request's own BEGIN.
fn begin_with<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    request: Request<'_>,
    statement: Option<SqlStr>,
) -> impl Future<Output = Result<Nesting, Error>> {
    #[inline(never)]
    async move {
        // The connection's previous delivery has already sent this one's BEGIN and claim, together with its own COMMIT.
        if guard.adopt_chained_claim() {
            return Ok(Nesting::on(guard, 0));
        }

        // On a worker's connection, send nothing yet: BEGIN goes out in the same round trip as the claim.
        if guard.can_pipeline() {
            guard.pipeline_begin(request.isolation());
            guard.take_shortcut(request);
            return Ok(Nesting::on(guard, 0));
        }

        // Until `_watch` is dropped, the pool's watchdog gives up on a server that does not answer.
        let _watch = Watch::claim(guard.watched_pool(), request.wait());
        let level = prepare(guard, request).await?;
        // Only the first try sends a special BEGIN: that of the cheaper transaction checks (the shortcut), or the caller's
        // `statement`. If the server refuses the shortcut, the loop tries again with the ordinary BEGIN.
        let mut first = if level.is_outermost() {
            guard.take_shortcut(request).or(statement)
        } else {
            None
        };
        loop {
            let statement = first.take().or_else(|| level.begin::<DB>(request));
            let Err(error) = guard.begin(level.outer, statement).await else {
                return Ok(level);
            };

            // BEGIN has failed, so clean up. Try again only if the server objected to the shortcut.
            let mut armed = Steps::on(guard, level).armed;
            let begins_again = DB::leave_shortcut(armed.parts().1, &error);
            armed.after_failed_begin().await;
            if !begins_again {
                armed.note_error(&error);
                return Err(Error::at_begin(error));
            }
        }
    }
}

/// Begins the transaction that a group of deliveries shares. `request` has the claims of all of them, as a batch.
pub(crate) async fn begin_group<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    request: Request<'_>,
    options: GroupOptions,
) -> Result<Nesting, Error> {
    let mut level = erased(begin_with(guard, request, DB::begin_group(options))).await?;
    guard.open_group(options);
    level.is_group = true;
    Ok(level)
}

/// Begins a transaction without a claim, for deliveries to join or for the library's own statements.
pub(crate) async fn begin_outer<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    isolation: Option<Isolation>,
) -> Result<Nesting, Error> {
    let persistent = guard.may_prepare();
    erased(begin_outer_with(guard, DB::begin_outer(isolation), persistent)).await
}

/// Begins an outer transaction, which deliveries can then join, with `statement` as its BEGIN. Returns its nesting
/// level. Fails if the connection already has a transaction.
pub(crate) async fn begin_outer_with<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    statement: SqlStr,
    persistent: bool,
) -> Result<Nesting, Error> {
    if settled_depth(guard).await? > 0 || guard.joins {
        return Err(Error::outer_transaction());
    }
    let level = Nesting::on(guard, 0);

    // Until `_watch` is dropped, the pool's watchdog gives up on a server that does not answer.
    let _watch = guard.watch_statement();
    let mut begun = guard.begin(0, Some(statement)).await;
    let mut armed = Steps::on(guard, level).armed;

    // Record the transaction's identity, so that the check before COMMIT can tell whether it was lost.
    if begun.is_ok() {
        let (conn, tx_state) = armed.parts();
        begun = DB::capture_state(conn, tx_state, persistent).await;
    }

    // Let the watchdog check that the server still has the transaction. After an error, undo whatever was begun.
    match &begun {
        Ok(()) => armed.watch_transaction(level.pool),
        Err(error) => {
            armed.note_error(error);
            armed.roll_back_body().await;
        }
    }
    begun.map(|()| level).map_err(Error::at_begin)
}

/// Prepares the connection for BEGIN or SAVEPOINT: finds out whether the caller has a transaction open, fails if the
/// delivery must not join that transaction, and sets the timeout for the claim's lock waits.
///
/// Returns the level at which the delivery's transaction is nested.
async fn prepare<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, request: Request<'_>) -> Result<Nesting, Error> {
    let outer = settled_depth(guard).await?;
    if outer > 0 && guard.is_of_pool() {
        // An earlier user of this pooled connection left a transaction open. Fail and close the connection, because
        // nobody would commit a savepoint in that transaction.
        guard.close();
        return Err(Error::outer_transaction());
    }

    // Fail if the caller's transaction is gone: the server has ended it without sqlx noticing, or the delivery is meant
    // to join one and none is open.
    let is_dead = outer > 0 && !DB::is_alive(guard.connection()).await;
    if is_dead || guard.joins && outer == 0 {
        return Err(Error::outer_transaction());
    }

    // A savepoint cannot have an isolation level of its own.
    if outer > 0 && DB::HAS_LEVELS && request.isolation().is_some() {
        return Err(Error::Isolation);
    }
    guard
        .prepare(outer, request.in_flight())
        .await
        .map_err(Error::at_begin)?;
    Ok(Nesting::on(guard, outer))
}

/// Returns sqlx's transaction depth, after waiting for any rollback that was queued on the connection.
async fn settled_depth<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<usize, Error> {
    guard.update_depth().await;
    let conn = guard.connection();
    if nesting::depth::<DB>(conn) > 0 {
        DB::settle(conn).await.map_err(Error::at_begin)?;
    }
    Ok(nesting::depth::<DB>(conn))
}
