//! Begins a transaction or a savepoint on a guarded connection.

use std::mem::ManuallyDrop;

use sqlx::{SqlStr, Transaction};

use crate::backend::Backend;
use crate::backend::options::{GroupOptions, InFlight, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::kept_sessions::PipelinedBegin;
use crate::protocol::connection::{Cleanup, ConnectionGuard, TransactionHandle};
use crate::protocol::request::Request;
use crate::util::sqlx_internals::nesting;

/// In these methods, `outer` is sqlx's depth before the transaction, and a `statement` of `None` sets a savepoint.
impl<DB: Backend> ConnectionGuard<'_, DB> {
    /// Whether BEGIN can be sent in the claim's round trip. The connection must be set up for that, and sqlx must still
    /// count exactly one open transaction. Under `retries`, an earlier run of the delivery may have lowered that count.
    pub(crate) fn can_pipeline(&self) -> bool {
        self.pipelined.is_some() && nesting::depth::<DB>(self.connection_ref()) == 1
    }

    /// Makes the next claim send BEGIN in front of its INSERT, in the same round trip.
    pub(crate) fn pipeline_begin(&mut self, isolation: Option<Isolation>) {
        let session = if self.persistent { self.pipelined.clone() } else { None };
        self.cleanup.tx_state = DB::pipelined(PipelinedBegin {
            begin: DB::begin_outer(isolation),
            session: session.unwrap_or_else(|| DB::keep_session(None)),
        });
    }

    /// Lets a delivery with its own transaction use the *shortcut*, a cheaper way to set the claim's timeouts and to
    /// check the transaction, if the pool and the database allow it. Returns the statement to send as BEGIN if the
    /// shortcut needs a special one.
    pub(crate) fn take_shortcut(&mut self, request: Request<'_>) -> Option<SqlStr> {
        let shortcut = Shortcut::for_route(&self.route)?;
        if !self.persistent || self.letter().is_some() {
            return None;
        }

        DB::take_shortcut(
            &mut self.cleanup.tx_state,
            shortcut,
            request.isolation(),
            request.is_plain(),
        )
    }

    /// Marks the open transaction as one that a group of deliveries shares.
    pub(crate) fn open_group(&mut self, options: GroupOptions) {
        DB::open_group(&mut self.cleanup.tx_state, options);
    }

    /// Prepares the session for a delivery's BEGIN or savepoint, and bounds how long that may wait.
    pub(crate) async fn prepare(&mut self, outer: usize, in_flight: InFlight) -> sqlx::Result<()> {
        let (conn, cleanup) = self.split();
        if outer > 0 {
            DB::before_savepoint(conn, &mut cleanup.tx_state).await?;
        }
        cleanup.close = outer == 0 && DB::CLOSES;
        cleanup.limit = DB::limit_wait(conn, in_flight).await?;
        Ok(())
    }

    /// Sends BEGIN or SAVEPOINT without creating a `sqlx::Transaction`. Whether or not that succeeds, dropping the
    /// guard afterwards rolls back to the depth `outer`.
    pub(crate) async fn begin(&mut self, outer: usize, statement: Option<SqlStr>) -> sqlx::Result<()> {
        let (conn, cleanup) = self.split();
        cleanup.close = outer == 0 && DB::CLOSES;
        cleanup.outer = if DB::COUNTS_HERE || outer > 0 {
            Some(outer)
        } else {
            None
        };
        let begun = match statement {
            Some(_) => nesting::begin::<DB>(conn, statement).await,
            None => DB::savepoint(conn).await,
        };
        cleanup.arm(outer);
        begun
    }

    /// Begins sqlx's own `Transaction`, which some handlers declare as their parameter. A `Transaction` borrows the
    /// connection, so the cleanup is returned beside it. After an error, call
    /// [`after_transaction`](Self::after_transaction); dropping the guard then restores the session's lock timeout.
    pub(crate) async fn begin_transaction(
        &mut self,
        outer: usize,
        statement: Option<SqlStr>,
    ) -> sqlx::Result<(TransactionHandle<'_, DB>, &mut Cleanup<DB>)> {
        let (conn, cleanup) = self.split();
        cleanup.outer = Some(outer);
        let begun = match statement {
            Some(_) => Transaction::begin(conn, statement).await,
            None => DB::nested(conn).await,
        };
        cleanup.is_refused = begun.is_err() && outer > 0;
        Ok((TransactionHandle::Transaction(ManuallyDrop::new(begun?)), cleanup))
    }

    /// Cleans up if the server refused the savepoint. `begin_transaction` cannot, because its result borrows the guard.
    pub(crate) async fn after_transaction(&mut self) {
        if self.cleanup.is_refused
            && let Some(outer) = self.cleanup.outer
        {
            DB::after_failed_savepoint(self.connection(), outer).await;
        }
    }
}
