//! The connection of an open transaction, and the ways in which that transaction ends.

use std::error::Error as StdError;

use crate::backend::Backend;
use crate::backend::transactions::{CommitFailure, CommitOptions, OwnClaim, Undone};
use crate::error::Error;
use crate::error::transient::stale;
use crate::protocol::connection::{Cleanup, OnCommit};
use crate::protocol::watchdog::Watch;
use crate::util::codes::Stale;
use crate::util::sqlx_internals::nesting;

/// The connection of an open transaction or savepoint. Dropping the [`ConnectionGuard`] rolls the transaction back,
/// unless one of these methods has already ended it.
pub(crate) struct Armed<'s, DB: Backend> {
    pub(crate) conn: &'s mut DB::Connection,
    cleanup: &'s mut Cleanup<DB>,
    outer: usize,
    returns_to_pool: bool,
}

impl<'s, DB: Backend> Armed<'s, DB> {
    pub(crate) fn new(
        conn: &'s mut DB::Connection,
        cleanup: &'s mut Cleanup<DB>,
        outer: usize,
        returns_to_pool: bool,
    ) -> Self {
        cleanup.arm(outer);
        Self {
            conn,
            cleanup,
            outer,
            returns_to_pool,
        }
    }

    pub(crate) fn parts(&mut self) -> (&mut DB::Connection, &mut DB::TxState) {
        (self.conn, &mut self.cleanup.tx_state)
    }

    pub(crate) fn on_commit(&mut self, on_commit: Option<OnCommit>) {
        self.cleanup.on_commit = on_commit;
    }

    /// See [`ConnectionGuard::note_error`].
    pub(crate) fn note_error(&mut self, error: &(dyn StdError + 'static)) {
        self.note_failure(stale(error));
    }

    /// Records a failure. `stale` is set if the connection has to be replaced, and says why.
    pub(crate) fn note_failure(&mut self, stale: Option<Stale>) {
        self.cleanup.note_failure(stale);
    }

    /// Lets this pool's watchdog check that the server still has the transaction, until the transaction ends.
    pub(crate) fn watch_transaction(&mut self, pool: Option<usize>) {
        self.cleanup.watch = Watch::transaction::<DB>(pool, &self.cleanup.tx_state);
    }

    /// Lets the guard's drop interrupt a running statement, until the commit begins.
    pub(crate) fn begin_body(&mut self) {
        self.cleanup.interruption = DB::interruption(&self.cleanup.tx_state);
    }

    /// Restores the session's own lock timeout, if the delivery has replaced it. The saved timeout is kept until that
    /// has succeeded, so that the guard's drop can try again.
    pub(crate) async fn lift_limit(&mut self) -> sqlx::Result<()> {
        if let Some(limit) = self.cleanup.limit {
            DB::lift_limit(self.conn, limit).await?;
            self.cleanup.limit = None;
        }
        Ok(())
    }

    /// If `is_unfit`, makes the guard's drop close the connection, even if its transaction ended properly.
    pub(crate) fn close_if(&mut self, is_unfit: bool) {
        self.cleanup.close |= is_unfit;
    }

    /// Checks that the delivery's own transaction still holds its claim, and commits it. Where that is allowed, the
    /// same round trip also begins a new transaction and inserts the claim of a delivery that waits for a connection.
    pub(crate) async fn seal_and_commit(&mut self, persistent: bool) -> Result<(), CommitFailure> {
        self.cleanup.interruption = None;
        if self.cleanup.may_chain() {
            self.cleanup.commit_and_chain(self.conn).await
        } else {
            let options = CommitOptions {
                returns_to_pool: self.returns_to_pool,
                persistent,
            };
            DB::seal_and_commit(self.conn, &mut self.cleanup.tx_state, options).await
        }
    }

    /// After a successful commit, clears the cleanup, so that the guard's drop rolls nothing back, and calls the
    /// [`OnCommit`]. After a failed commit, records the error.
    pub(crate) fn after_commit(&mut self, result: &Result<(), Error>) {
        if let Err(error) = result {
            return self.note_error(error);
        }
        let on_commit = self.cleanup.on_commit.take();
        self.cleanup.reset();
        self.cleanup.is_depth_stale = self.returns_to_pool && DB::COUNTS_HERE && nesting::depth::<DB>(self.conn) > 0;
        if let Some(on_commit) = on_commit {
            on_commit();
        }
    }

    /// Finds out what became of the transaction, and may do the work of [`roll_back_body`](Self::roll_back_body), which has to follow.
    pub(crate) async fn roll_back_if_open(&mut self) -> Undone {
        DB::roll_back_if_open(self.conn, &mut self.cleanup.tx_state, self.outer, self.returns_to_pool).await
    }

    /// Rolls back the body's work. If the rollback fails, abandons the connection and returns the rollback's error.
    pub(crate) async fn roll_back_body(&mut self) -> Option<sqlx::Error> {
        let undone = DB::undo(self.conn, &mut self.cleanup.tx_state, self.outer, self.returns_to_pool).await;
        match &undone {
            Ok(()) => self.cleanup.reset(),
            Err(error) => self.abandon(!matches!(error, sqlx::Error::Io(_))).await,
        }
        undone.err()
    }

    /// Asks whether the claim is committed, after a rollback that has succeeded.
    pub(crate) async fn is_committed(&mut self, claim: &OwnClaim, consumer: &str, key: &str) -> sqlx::Result<bool> {
        self.cleanup.close = DB::CLOSES;
        let is_committed = DB::is_committed(self.conn, claim, consumer, key).await?;
        self.cleanup.close = false;
        Ok(is_committed)
    }

    /// Gives up on a rollback that waits behind one of the body's statements. The guard's drop then ends that statement.
    pub(crate) fn leave_running(&mut self) {
        self.cleanup.arm(self.outer);
        // Whatever the body's error has said about the connection, no error has ended its statement.
        self.cleanup.stale = None;
    }

    /// Rolls back a claim whose body has not run.
    pub(crate) async fn roll_back_claim(&mut self) {
        let rolled_back = DB::roll_back_claim(self.conn, &mut self.cleanup.tx_state, self.outer).await;
        self.cleanup.reset();
        self.cleanup.close = rolled_back.is_err();
    }

    /// Rolls back whatever a failed BEGIN or SAVEPOINT may have opened, and restores the session's lock timeout. If the
    /// rollback works, the cleanup is not cleared, so the guard's drop still runs it.
    pub(crate) async fn after_failed_begin(&mut self) {
        let tx_state = &mut self.cleanup.tx_state;
        if self.outer > 0 {
            DB::after_failed_savepoint(self.conn, self.outer).await;
        } else if DB::undo(self.conn, tx_state, 0, self.returns_to_pool).await.is_err() {
            self.abandon(true).await;
        }
        self.cleanup.close |= self.lift_limit().await.is_err();
    }

    /// Gives up a connection that must not be used again. The library cannot close a connection that the caller holds,
    /// so unless the connection returns to a pool or is already lost, the server is made to close it. Otherwise results
    /// that are left on it would be mistaken for the results of later statements.
    pub(crate) fn abandon(&mut self, is_connected: bool) -> impl Future<Output = ()> {
        #[inline(never)]
        async move {
            self.cleanup.reset();
            self.cleanup.close = true;
            if is_connected && !self.returns_to_pool {
                DB::disconnect(self.conn).await;
            }
            // Lower sqlx's transaction depth to where this delivery started. The caller may still use the connection, and
            // sqlx must not go on counting a transaction that is gone.
            while nesting::depth::<DB>(self.conn) > self.outer && DB::CLOSES {
                nesting::start_rollback::<DB>(self.conn);
            }
        }
    }
}
