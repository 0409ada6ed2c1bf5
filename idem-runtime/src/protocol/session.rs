//! The delivery algorithm. A delivery's transaction begins, its first statement is the claim, and it ends either sealed
//! and committed or rolled back. A session borrows its connection, whoever owns that.

pub(crate) mod begin;
#[cfg(feature = "outbox")]
mod publish;
mod store;

use std::time::Instant;

use crate::database::dialect::{Dialect, Unfinished, Wait};
use crate::database::level;
use crate::error::Error;
use crate::error::transient::is_conflict;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::protocol::backoff::Backoff;
use crate::protocol::connection::{Link, Undo};
use crate::protocol::decide::{self, Decision};
use crate::protocol::letter::replay::{self, Replay};
use crate::protocol::points::{self, Point};
use crate::protocol::request::Request;
use crate::protocol::trace::Trace;

/// How often a claim is tried again after it lost a conflict with another transaction.
const CLAIMS_AGAIN: u32 = 5;

/// An open transaction, or a savepoint in one. If it is dropped at any point, `undo` knows how to clean up.
pub(crate) struct Session<'s, DB: Dialect> {
    conn: &'s mut DB::Connection,
    undo: &'s mut Undo<DB>,
    level: Level,
    /// `None` unless the body has published something.
    #[cfg(feature = "outbox")]
    events: Option<&'s Pending>,
}

/// The level of a transaction or a savepoint in sqlx's count, and what else its end needs to know.
#[derive(Clone, Copy)]
pub(crate) struct Level {
    /// sqlx's depth outside.
    pub(crate) outer: usize,
    /// sqlx's depth inside, once every transaction nested by the handler has ended.
    depth: usize,
    returns_to_pool: bool,
    /// Whether statements are kept prepared.
    persistent: bool,
    replay: Option<Replay>,
}

impl Level {
    pub(crate) fn is_outermost(self) -> bool {
        self.outer == 0
    }
}

impl<'s, DB: Dialect> Session<'s, DB> {
    /// From here until the session has committed or rolled back, a drop undoes the transaction. It also closes the
    /// connection, which would otherwise occupy its place in the pool for as long as its statement waits.
    pub(crate) fn new(conn: &'s mut DB::Connection, undo: &'s mut Undo<DB>, level: Level) -> Self {
        undo.close |= DB::CLOSES;
        undo.outer = Some(level.outer);
        Self {
            conn,
            undo,
            level,
            #[cfg(feature = "outbox")]
            events: None,
        }
    }

    /// The transaction that is open on this link.
    pub(crate) fn on(link: &'s mut Link<'_, DB>, level: Level) -> Self {
        let (conn, undo) = link.split();
        Self::new(conn, undo, level)
    }

    /// Runs the claim, which is the first statement. If it is not fresh, the transaction ends here.
    pub(crate) async fn claim(&mut self, request: Request<'_>) -> Result<Decision, Error> {
        let decision = self.decide(request).await;
        let lifted = self.lift_limit().await;
        let is_lifted = lifted.is_ok();
        let decision = match (decision, lifted) {
            (Ok(_), Err(error)) => Err(Error::at_claim(error)),
            (decision, _) => decision,
        };
        let decision = match decision {
            Ok(decision) if decision.is_fresh() => DB::fence(self.conn, &mut self.undo.anchor)
                .await
                .map(|()| decision)
                .map_err(Error::at_claim),
            decision => decision,
        };
        let decision = points::claimed::<DB>(self.conn, request, decision).await;
        match &decision {
            Ok(decision) if decision.is_fresh() => {}
            Err(error) if error.is_disconnected() => self.abandon(error.is_out_of_step()).await,
            Ok(decision) if decision.is_kept() || self.level.replay.is_some() => self.commit().await?,
            Ok(_) | Err(_) => {
                points::ends();
                self.roll_back_claim().await;
            }
        }
        self.undo.close |= !is_lifted;
        decision
    }

    /// Tries the claim again after a conflict, in a new transaction. No body has run, so nothing is repeated. There are
    /// three such cases: when a transaction that others wait for rolls back, MySQL lets all but one of the waiters
    /// deadlock; under REPEATABLE READ on PostgreSQL, the loser of a race fails; and the previous version may have been
    /// applied in the meantime.
    async fn decide(&mut self, request: Request<'_>) -> Result<Decision, Error> {
        let mut backoff = Backoff::new(CLAIMS_AGAIN);
        let mut call = request.call(self.level.persistent, !self.level.is_outermost());
        if let Some(replay) = self.level.replay {
            return Box::pin(replay::claim::<DB>(
                self.conn,
                &mut self.undo.anchor,
                request,
                call,
                replay,
            ))
            .await;
        }
        let started = Instant::now();
        loop {
            let anchor = &mut self.undo.anchor;
            let decision = decide::decide::<DB>(self.conn, anchor, request, call).await;
            match decision {
                Err(error)
                    if self.level.is_outermost()
                        && backoff.is_left()
                        && (is_conflict(&error) || decide::is_overtaken(&error)) =>
                {
                    // The bound covers all holders of the message together.
                    call.in_flight = request.in_flight().after(started.elapsed());
                    if call.in_flight.is_over() {
                        return Err(error.in_flight());
                    }
                    drop(error);
                    Trace::claims_again(request.consumer());
                    let undone = DB::claim_again(self.conn, &mut self.undo.anchor, call).await;
                    undone.map_err(Error::at_begin)?;
                    backoff.wait().await;
                    let wait = Wait {
                        in_flight: call.in_flight,
                        ..request.wait()
                    };
                    // sqlx does not see this BEGIN, and goes on counting one transaction.
                    let begin = DB::begin_with(request.isolation(), wait);
                    DB::run(self.conn, begin).await.map_err(Error::at_begin)?;
                }
                decision => return decision,
            }
        }
    }

    /// Restores the session's own bound for waits. The limit is remembered until that has succeeded.
    async fn lift_limit(&mut self) -> Result<(), sqlx::Error> {
        if let Some(limit) = self.undo.limit {
            DB::lift_limit(self.conn, limit).await?;
            self.undo.limit = None;
        }
        Ok(())
    }

    /// Seals, then runs COMMIT or RELEASE SAVEPOINT.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        points::ends();
        let result = self.seal_and_commit().await;
        match &result {
            Ok(()) => {
                if let Some(on_commit) = std::mem::replace(self.undo, Undo::nothing()).on_commit {
                    on_commit();
                }
                #[cfg(feature = "outbox")]
                self.announce();
            }
            // The connection is gone, unless the server reported a conflict: a ROLLBACK on it can only fail, or block.
            Err(error @ Error::CommitUnknown(_)) if !is_conflict(error) => {
                self.abandon(error.is_out_of_step()).await;
            }
            Err(_) => {
                // On a connection that is out of step, the error was an earlier statement's, and COMMIT may have run.
                if let Some(error @ sqlx::Error::Protocol(_)) = self.undo_body().await
                    && self.level.is_outermost()
                {
                    return Err(Error::CommitUnknown(error));
                }
            }
        }
        result?;
        points::reach::<DB>(self.conn, Point::Committed).await
    }

    async fn seal_and_commit(&mut self) -> Result<(), Error> {
        let is_outermost = self.level.is_outermost();
        points::reach::<DB>(self.conn, Point::BeforeCommit { is_outermost }).await?;
        // Where another thread keeps the depth, the dialect checks it after the seal, which saves a call to that thread.
        if DB::COUNTS_HERE || !is_outermost {
            self.check_depth().await?;
        }
        let at_seal: fn(sqlx::Error) -> Error = Error::at_seal;
        #[cfg(feature = "outbox")]
        let at_seal = match self.events {
            Some(events) => Box::pin(self.publish(events))
                .await
                .map(|()| Error::at_seal_with_events)?,
            None => at_seal,
        };
        let (conn, anchor) = (&mut *self.conn, &mut self.undo.anchor);
        if !is_outermost {
            return DB::seal_and_release(conn, anchor).await.map_err(at_seal);
        }
        let committed = DB::seal_and_commit(conn, anchor, self.level.returns_to_pool).await;
        committed.map_err(|unfinished| match unfinished {
            Unfinished::Seal(error) => at_seal(error),
            unfinished => unfinished.into(),
        })
    }

    /// A nested `begin()` that was cancelled has rolled everything back; one that was forgotten would be committed in
    /// place of this transaction.
    async fn check_depth(&mut self) -> Result<(), Error> {
        DB::settle(self.conn).await.map_err(Error::at_seal)?;
        if level::depth::<DB>(self.conn) != self.level.depth {
            return Err(Error::transaction_lost());
        }
        Ok(())
    }

    /// Rolls back and waits for it, since a rollback left to the drop needs an async runtime to be sent. If it fails,
    /// the connection is abandoned.
    pub(crate) async fn roll_back(&mut self) {
        points::ends();
        self.undo_body().await;
    }

    /// Returns the error for which the connection was abandoned, if it was.
    async fn undo_body(&mut self) -> Option<sqlx::Error> {
        let Level {
            outer, returns_to_pool, ..
        } = self.level;
        let undone = DB::undo(self.conn, &mut self.undo.anchor, outer, returns_to_pool).await;
        match &undone {
            Ok(()) => *self.undo = Undo::nothing(),
            Err(error) => self.abandon(!matches!(error, sqlx::Error::Io(_))).await,
        }
        undone.err()
    }

    /// Rolls back a claim whose body has not run.
    async fn roll_back_claim(&mut self) {
        let anchor = &mut self.undo.anchor;
        *self.undo = match DB::roll_back_claim(self.conn, anchor, self.level.outer).await {
            Ok(()) => Undo::nothing(),
            Err(_) => Undo::by_closing(),
        };
    }

    /// Abandons a connection that is no longer usable. If the caller holds it and it still works, the server is made to
    /// close it: its answers would be taken for those to other statements.
    async fn abandon(&mut self, is_usable: bool) {
        *self.undo = Undo::by_closing();
        if is_usable && !self.level.returns_to_pool {
            DB::disconnect(self.conn).await;
        }
        // If the caller can still use it, it is not left in the transaction.
        while level::depth::<DB>(self.conn) > self.level.outer && DB::CLOSES {
            level::start_rollback::<DB>(self.conn);
        }
    }
}
