//! The steps of a delivery in its open transaction: the claim, and after the body the commit or the rollback.

#[cfg(feature = "outbox")]
mod events;
pub(crate) mod failure;
mod turns;

use std::time::{Duration, Instant};

use sqlx::SqlStr;

use crate::backend::Backend;
use crate::backend::claims::{ClaimKey, ClaimOptions};
use crate::backend::options::InFlight;
use crate::backend::transactions::{CommitFailure, Proof, Wait};
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::transient::is_conflict;
#[cfg(feature = "outbox")]
use crate::event::{pending::Pending, wakeup};
use crate::message::value::InvalidValue;
use crate::protocol::claimant::{Claimant, RolledBack};
use crate::protocol::connection::armed::Armed;
use crate::protocol::connection::{Cleanup, ConnectionGuard};
use crate::protocol::decide::{self, Decision};
#[cfg(feature = "testing")]
use crate::protocol::failpoints::{self, Point};
use crate::protocol::letter::replay::{self, Replay};
use crate::protocol::placeholders;
use crate::protocol::request::Request;
use crate::protocol::trace::Trace;
use crate::protocol::watchdog::Watch;
use crate::util::backoff::Retries;
use crate::util::erased::erased;
use crate::util::sqlx_internals::nesting;

/// How often a claim is tried again after it lost a conflict with another transaction.
const CLAIM_RETRIES: u32 = 5;

/// How long a pool's connection may take to roll back. A body that has given up on a query leaves that query running, and
/// the ROLLBACK waits behind it.
const ROLLBACK_DEADLINE: Duration = Duration::from_secs(3);

/// The depth of a transaction or savepoint as sqlx counts it, and the settings that are needed to end it.
#[derive(Clone, Copy)]
pub(crate) struct Nesting {
    /// sqlx's depth before this transaction began: 0 for a transaction, and more for a savepoint.
    pub(super) outer: usize,
    returns_to_pool: bool,
    /// Whether statements are kept prepared.
    persistent: bool,
    /// Set if the delivery replays a dead letter.
    replay: Option<Replay>,
    /// Whether several deliveries share the transaction under `coalesce`. A shared transaction does not retry its claim
    /// after a conflict. Instead, each delivery then runs in a transaction of its own.
    pub(super) is_group: bool,
    /// See [`ConnectionGuard::watched_pool`].
    pub(super) pool: Option<usize>,
}

impl Nesting {
    pub(super) fn on<DB: Backend>(guard: &ConnectionGuard<'_, DB>, outer: usize) -> Self {
        Self {
            outer,
            returns_to_pool: guard.returns_to_pool(),
            persistent: guard.persistent,
            replay: guard.letter().and_then(|_| Replay::from_guard(guard)),
            is_group: false,
            pool: guard.watched_pool(),
        }
    }

    pub(super) fn is_outermost(self) -> bool {
        self.outer == 0
    }

    /// The statement that begins the transaction. `None` for a savepoint.
    pub(super) fn begin<DB: Backend>(self, request: Request<'_>) -> Option<SqlStr> {
        if !self.is_outermost() {
            return None;
        }
        Some(DB::begin_with(request.isolation(), request.wait()))
    }

    /// Whether [`ROLLBACK_DEADLINE`] applies. It does not on a connection that the library cannot close, or on which a
    /// group has to find out its fate.
    fn has_rollback_deadline(self) -> bool {
        self.pool.is_some() && !self.is_group
    }

    /// Whether `retries` may run the delivery again. It may not in the caller's transaction, which a conflict ends.
    pub(crate) fn may_run_again<DB: Backend>(self, cleanup: &Cleanup<DB>) -> bool {
        self.is_outermost() && !cleanup.closes()
    }
}

/// How the handler's body ended.
pub(crate) enum Body {
    /// The body returned `Ok`. Holds the value's JSON if the value is to be stored.
    Succeeded(Option<Result<String, InvalidValue>>),
    Failed(BodyError),
}

/// The steps in an open transaction or savepoint. It only borrows the connection.
pub(crate) struct Steps<'s, DB: Backend> {
    pub(super) armed: Armed<'s, DB>,
    level: Nesting,
    /// `None` unless a body has run in the transaction.
    claimant: Option<&'s Claimant<'s, DB>>,
    /// `None` unless the body has published something.
    #[cfg(feature = "outbox")]
    events: Option<&'s Pending>,
}

impl<'s, DB: Backend> Steps<'s, DB> {
    pub(crate) fn new(conn: &'s mut DB::Connection, cleanup: &'s mut Cleanup<DB>, level: Nesting) -> Self {
        Self {
            armed: Armed::new(conn, cleanup, level.outer, level.returns_to_pool),
            level,
            claimant: None,
            #[cfg(feature = "outbox")]
            events: None,
        }
    }

    /// Prepares the steps for the transaction that is open on this guard's connection.
    pub(crate) fn on(guard: &'s mut ConnectionGuard<'_, DB>, level: Nesting) -> Self {
        let (conn, cleanup) = guard.split();
        Self::new(conn, cleanup, level)
    }

    /// Inserts the claim, which is the transaction's first statement, and returns whether the message is new. Unless it
    /// is, this method also ends the transaction.
    pub(crate) async fn claim(&mut self, request: Request<'_>) -> Result<Decision, Error> {
        // Until `_watch` is dropped, the pool's watchdog gives up on a server that does not answer.
        let _watch = Watch::claim(self.level.pool, request.wait());
        let decision = placeholders::check(request, self.decide(request).await);

        // Restore the session's own lock timeout, which was replaced for the claim.
        let restored = self.armed.lift_limit().await;
        let is_restored = restored.is_ok();
        let decision = match (decision, restored) {
            (Ok(_), Err(error)) => Err(Error::at_claim(error)),
            (Ok(decision), Ok(())) if decision.is_fresh() => {
                // The body is going to run. Make the database refuse its writes if it loses this transaction.
                let (conn, tx_state) = self.armed.parts();
                let guarded = DB::guard_writes(conn, tx_state).await;
                guarded.map(|()| decision).map_err(Error::at_claim)
            }
            (decision, _) => decision,
        };
        #[cfg(feature = "testing")]
        let decision = failpoints::claimed::<DB>(self.armed.conn, request, decision).await;

        // Some errors show that the connection has to be replaced.
        if let Err(error) = &decision {
            self.armed.note_error(error);
        }
        match &decision {
            // The transaction stays open. Let the watchdog check that the server still has it.
            Ok(decision) if decision.is_fresh() => {
                self.armed.watch_transaction(self.level.pool);
                self.armed.begin_body();
            }
            // The connection is lost, so a ROLLBACK could only fail or block.
            Err(error) if error.is_disconnected() => self.armed.abandon(error.is_out_of_step()).await,
            // The handler does not run, but commit in two cases: the message is a duplicate only by its business key,
            // so the new claim of its own key is kept; or this is a replay, which has recorded its progress in the dead
            // letter.
            Ok(decision) if decision.is_kept() || self.level.replay.is_some() => erased(self.commit()).await?,
            Ok(_) | Err(_) => {
                #[cfg(feature = "testing")]
                failpoints::ends();
                self.armed.roll_back_claim().await;
            }
        }

        // Do not let a connection with the claim's lock timeout be used again.
        self.armed.close_if(!is_restored);
        decision
    }

    /// Claims, and after a conflict claims again in a new transaction. No body has run, so nothing is repeated. There
    /// are three such conflicts: when a transaction that others wait for rolls back, MySQL lets all but one of the
    /// waiters deadlock; under REPEATABLE READ on PostgreSQL, the loser of a race fails; and the previous version may
    /// have been applied in the meantime.
    async fn decide(&mut self, request: Request<'_>) -> Result<Decision, Error> {
        let mut options = request.options(self.level.persistent, !self.level.is_outermost());
        let (conn, tx_state) = self.armed.parts();

        // The replay of a dead letter also has to lock and update that letter, so it has its own steps.
        if let Some(replay) = self.level.replay {
            return erased(replay::claim::<DB>(conn, tx_state, request, options, replay)).await;
        }
        let started = Instant::now();
        let mut retries = None;

        // Only start again in the delivery's own transaction. A rollback of the caller's transaction, or of a shared
        // one, would undo other work.
        let claims_again = self.level.is_outermost() && !self.level.is_group;
        loop {
            let error = match decide::decide::<DB>(conn, tx_state, request, options).await {
                Err(error) if claims_again && (is_conflict(&error) || decide::is_overtaken(&error)) => error,
                decision => return decision,
            };
            let retries = retries.get_or_insert_with(|| Retries::new(CLAIM_RETRIES));
            if !retries.is_left() {
                return Err(error);
            }
            // Subtract the time spent so far, because `in_flight` limits the waits of all tries together.
            options.in_flight = request.in_flight().after(started.elapsed());
            if options.in_flight.is_over() {
                return Err(error.in_flight());
            }
            drop(error);
            Trace::claims_again(request.consumer());

            // Roll back, and pause before the next try.
            DB::claim_again(conn, tx_state, options)
                .await
                .map_err(Error::at_begin)?;
            retries.wait().await;
            let wait = Wait {
                in_flight: options.in_flight,
                ..request.wait()
            };
            // Begin the new transaction with raw SQL. sqlx saw neither the ROLLBACK above nor this BEGIN, so it still
            // counts one open transaction, which is correct again.
            let begin = DB::begin_with(request.isolation(), wait);
            DB::run(conn, begin).await.map_err(Error::at_begin)?;
        }
    }

    /// Commits after the handler's body has succeeded, and reports the outcome to `trace` (metrics and logs). If the body
    /// has a `value` to store, it is written to the claims with these `keys`. `Err` means that no commit is confirmed.
    pub(crate) async fn finish(
        &mut self,
        value: Option<Result<String, InvalidValue>>,
        consumer: &str,
        keys: &[ClaimKey<'_>],
        trace: &mut Trace,
    ) -> Result<(), Error> {
        if let Some(json) = value
            && let Err(error) = trace.within(erased(self.store(consumer, keys, json))).await
        {
            let error = match trace.within(erased(self.roll_back_and_check(Proof::Fitting))).await {
                RolledBack::Committed(committed) => committed,
                RolledBack::Done | RolledBack::Failed(_) => error,
            };
            trace.failed(&error);
            return Err(error);
        }
        let result = trace.within(erased(self.commit())).await;
        match &result {
            Ok(()) => trace.processed(),
            Err(error) => trace.failed(error),
        }
        result
    }

    /// Writes the body's value into the claims with these keys, so that a duplicate can return it (`replay`).
    async fn store(
        &mut self,
        consumer: &str,
        keys: &[ClaimKey<'_>],
        json: Result<String, InvalidValue>,
    ) -> Result<(), Error> {
        let json = json?;
        if keys.is_empty() {
            return Err(Error::Combination(
                "the claim of a batch or a version cannot store the value of a single message; end it with `commit`",
            ));
        }
        let options = ClaimOptions {
            consumer,
            in_flight: InFlight::Wait,
            persistent: self.level.persistent,
            joins: !self.level.is_outermost(),
            is_batch: false,
        };

        // Check that the body left no nested transaction open, and that this is still the claim's transaction.
        self.check_leftovers().await?;
        let (conn, tx_state) = self.armed.parts();
        DB::prove(conn, tx_state).await.map_err(Error::at_seal)?;

        // The keys of the plain table come first. Each table needs its own UPDATE.
        let (plain, by_day) = keys.split_at(keys.partition_point(|key| key.day.is_none()));
        let mut rows = 0;
        for keys in [plain, by_day] {
            if !keys.is_empty() {
                rows += DB::store(conn, options, tx_state, keys, &json)
                    .await
                    .map_err(Error::at_store)?;
            }
        }
        // Fail unless the value was stored in every claim. If a claim's row is missing, the transaction that inserted
        // it was rolled back.
        if usize::try_from(rows) != Ok(keys.len()) {
            return Err(Error::transaction_lost());
        }
        Ok(())
    }

    /// Writes the events, checks that the transaction still holds the claim, and runs COMMIT or RELEASE SAVEPOINT.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        #[cfg(feature = "testing")]
        failpoints::ends();
        let _watch = Watch::statement(self.level.pool);
        let result = self.seal_and_commit().await;
        self.armed.after_commit(&result);
        match &result {
            // Wake the relay, the task that sends the outbox's events to the broker. Do not wake it in a caller's
            // transaction, because the events are not committed yet.
            #[cfg(feature = "outbox")]
            Ok(()) if self.level.is_outermost() => {
                if let Some(events) = self.events {
                    wakeup::RELAYS.wake(events.route.tenant_of_tables());
                }
            }
            Ok(()) => {}
            // The outcome of the COMMIT is unknown, and the server reported no conflict, so the connection is lost.
            // Abandon it without a ROLLBACK, which could only fail or block.
            Err(error @ Error::CommitUnknown(_)) if !is_conflict(error) => {
                self.armed.abandon(error.is_out_of_step()).await;
            }
            Err(error) => {
                // If idem's own COMMIT may have run, a committed claim says nothing about the body.
                if self.level.is_outermost() && !error.is_before_commit() {
                    self.claimant = None;
                }
                match erased(self.roll_back_and_check(Proof::Fitting)).await {
                    // The connection is returning the results of earlier statements. The error above may then have been
                    // an earlier statement's too, and the COMMIT may have succeeded, so report its outcome as unknown.
                    RolledBack::Failed(error @ sqlx::Error::Protocol(_)) if self.level.is_outermost() => {
                        return Err(Error::CommitUnknown(error));
                    }
                    RolledBack::Committed(committed) => return Err(committed),
                    RolledBack::Done | RolledBack::Failed(_) => {}
                }
            }
        }
        result?;
        #[cfg(feature = "testing")]
        failpoints::reach::<DB>(self.armed.conn, Point::Committed).await?;
        Ok(())
    }

    /// Writes the events and runs the *seal*, the check that the transaction still holds the claim. Then commits, or
    /// releases the savepoint in a caller's transaction.
    async fn seal_and_commit(&mut self) -> Result<(), Error> {
        let is_outermost = self.level.is_outermost();
        #[cfg(feature = "testing")]
        failpoints::reach::<DB>(self.armed.conn, Point::BeforeCommit { is_outermost }).await?;
        // Check that the body left no nested transaction open. Skip this before a COMMIT on SQLite, where sqlx tracks
        // the transaction depth on another thread: the SQLite backend checks the depth together with its own check
        // before COMMIT, which saves a call to that thread.
        if DB::COUNTS_HERE || !is_outermost {
            self.check_leftovers().await?;
        }

        // Choose how to convert an error of the seal. The INSERT of the events may be sent together with it, so with
        // events, the error may be that INSERT's.
        let at_seal: fn(sqlx::Error) -> Error = Error::at_seal;
        #[cfg(feature = "outbox")]
        let at_seal = match self.events {
            Some(events) => erased(self.publish(events))
                .await
                .map(|()| Error::at_seal_with_events)?,
            None => at_seal,
        };

        if !is_outermost {
            let (conn, tx_state) = self.armed.parts();
            return DB::seal_and_release(conn, tx_state).await.map_err(at_seal);
        }
        let committed = self.armed.seal_and_commit(self.level.persistent).await;
        committed.map_err(|unfinished| match unfinished {
            CommitFailure::Seal(error) => at_seal(error),
            unfinished => unfinished.into(),
        })
    }

    /// Checks that the body has ended every transaction that it nested. A nested `begin()` that was cancelled has
    /// rolled everything back, and one that was forgotten would be committed in place of this transaction. Also
    /// fails with an error that the body has left unread.
    ///
    /// On PostgreSQL, the body's writes after such a `begin()` are already committed, and nothing cheap prevents that. A
    /// spare level for sqlx to roll back would cost a round trip for each message. A session that refuses writes outside
    /// the delivery would cost two more transactions, and behind a pooler, a crash would leave it to other clients.
    async fn check_leftovers(&mut self) -> Result<(), Error> {
        let (conn, tx_state) = self.armed.parts();
        DB::settle_after_body(conn, tx_state).await.map_err(Error::at_seal)?;
        self.expect_depth(self.level.outer + 1)?;
        DB::drain(self.armed.conn).await.map_err(Error::at_unread_result)
    }

    fn expect_depth(&self, depth: usize) -> Result<(), Error> {
        if nesting::depth::<DB>(self.armed.conn) != depth {
            return Err(Error::transaction_lost());
        }
        Ok(())
    }
}
