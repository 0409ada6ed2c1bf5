//! `savepoint`: a part of a handler that may fail without ending the transaction.

use std::marker::PhantomData;

use sqlx::{Connection, Database};

use crate::backend::Backend;
use crate::delivery::once::AsyncFunc;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::util::sqlx_internals::nesting;

/// Runs a part of a handler in a savepoint. If the closure fails, its writes are rolled back and the transaction goes
/// on, even on PostgreSQL, where a failed statement otherwise aborts the whole transaction. Use it for statements that
/// may fail.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(tx: &mut sqlx::SqliteConnection) -> Result<(), sqlx::Error> {
/// use sqlx::SqliteConnection;
///
/// let counted = idem::savepoint(&mut *tx, async |tx: &mut SqliteConnection| {
///     sqlx::query("UPDATE statistics SET orders = orders + 1").execute(tx).await
/// })
/// .await;
/// if let Err(error) = counted {
///     eprintln!("the statistics are not important: {error}");
/// }
/// # Ok(())
/// # }
/// ```
///
/// The future may be dropped half-way: the savepoint is rolled back, and the transaction stays as it was. If it is
/// dropped during its RELEASE, the part is kept on PostgreSQL, and on MySQL the transaction may fail at its next
/// statement with a transient error. On MySQL a deadlock ends the whole transaction, even within a savepoint; the
/// delivery reports that as [`Error::TransactionLost`].
///
/// sqlx's own nested `begin()` rolls the whole transaction back if it is dropped before it completes. If that happens
/// inside the closure, the savepoint fails, and none of its writes are kept. To make sure of this, each call sets two
/// savepoints on the server.
///
/// # Errors
///
/// The closure's own error, or the library's, converted with `E::from(error)`: [`Error::OuterTransaction`] in an
/// aborted transaction, [`Error::TransactionLost`] outside of a transaction, and the database's errors from SAVEPOINT
/// and RELEASE.
pub async fn savepoint<C, F, T, E>(conn: &mut C, body: F) -> Result<T, E>
where
    C: Connection,
    C::Database: Backend + Database<Connection = C>,
    F: for<'t> AsyncFunc<&'t mut C, Result<T, E>, Fut: Send>,
    E: From<Error>,
{
    let savepoint = Savepoint::<C::Database, C>::set_with_spare(conn).await?;
    let result = body(savepoint.nest).await;
    savepoint.end(result).await
}

/// What a savepoint lends to its closure.
pub(super) trait Nest<DB: Backend> {
    fn connection(&mut self) -> &mut DB::Connection;

    #[cfg(feature = "outbox")]
    fn events(&mut self) -> Option<&mut Pending> {
        None
    }
}

impl<DB: Backend<Connection = C>, C: Connection> Nest<DB> for C {
    fn connection(&mut self) -> &mut C {
        self
    }
}

/// An open savepoint, which rolls back when it is dropped.
pub(super) struct Savepoint<'a, DB: Backend, C: Nest<DB>> {
    pub(super) nest: &'a mut C,
    pub(super) database: PhantomData<fn() -> DB>,
    /// sqlx's transaction depth before the savepoint.
    pub(super) outer: usize,
    /// Whether a second level of sqlx's was opened inside the savepoint. See [`Savepoint::set_with_spare`].
    pub(super) has_spare: bool,
    /// Whether there is nothing to roll back.
    pub(super) is_over: bool,
    /// How many events were published before the savepoint.
    #[cfg(feature = "outbox")]
    pub(super) events: usize,
    /// Whether the savepoint's writes are kept. `None` while its RELEASE runs, when that is unknown.
    pub(super) is_kept: Option<bool>,
}

impl<'a, DB: Backend, C: Nest<DB>> Savepoint<'a, DB, C> {
    /// Sets a savepoint in the open transaction, and returns a guard that rolls back to it when dropped.
    pub(super) async fn set(nest: &'a mut C) -> Result<Self, Error> {
        let conn = nest.connection();
        // Read sqlx's count of open transactions and savepoints, once it is up to date.
        DB::settle(conn).await.map_err(Error::at_begin)?;
        let outer = nesting::depth::<DB>(conn);
        // Fail if the transaction has already ended. On SQLite, which rolls back by itself after some errors, a
        // SAVEPOINT would otherwise silently open a new transaction.
        if outer == 0 || !DB::is_alive(conn).await {
            return Err(Error::transaction_lost());
        }

        // Create the guard before sending SAVEPOINT, because this future may be dropped meanwhile. `is_over` disarms
        // the guard. It is armed this early only if its drop can tell whether the SAVEPOINT took effect
        // (`COUNTS_HERE`).
        let mut savepoint = Self {
            // Remember how many events were published so far, to discard later ones after a rollback.
            #[cfg(feature = "outbox")]
            events: nest.events().map_or(0, |events| events.rows.len()),
            nest,
            database: PhantomData,
            outer,
            has_spare: false,
            is_kept: Some(false),
            is_over: !DB::COUNTS_HERE,
        };
        if let Err(error) = DB::savepoint(savepoint.nest.connection()).await {
            savepoint.is_over = true;

            // sqlx may have queued a rollback that undoes the caller's work too, so repair the connection.
            DB::after_failed_savepoint(savepoint.nest.connection(), outer).await;
            return Err(Error::at_begin(error));
        }
        savepoint.is_over = false;
        Ok(savepoint)
    }

    /// Like [`Savepoint::set`], for a closure that can call sqlx's own `begin()`. Opens a second level, the *spare*.
    ///
    /// A `begin()` that fails or is cancelled lowers sqlx's depth by one too many, so that the closure goes on to end
    /// one level more than it has opened. That level is the spare. Without it, the closure could release the savepoint
    /// itself, and set another with the same name. A rollback would then succeed without undoing the closure's writes.
    pub(super) async fn set_with_spare(nest: &'a mut C) -> Result<Self, Error> {
        let mut savepoint = Self::set(nest).await?;
        if let Err(error) = DB::savepoint(savepoint.nest.connection()).await {
            DB::after_failed_savepoint(savepoint.nest.connection(), savepoint.outer).await;
            return Err(Error::at_begin(error));
        }
        savepoint.has_spare = true;
        Ok(savepoint)
    }

    /// Releases the savepoint if `result` is `Ok`, and rolls it back otherwise.
    pub(super) async fn end<T, E: From<Error>>(mut self, result: Result<T, E>) -> Result<T, E> {
        if result.is_ok() {
            self.release().await?;
        } else {
            self.roll_back().await;
        }
        result
    }

    /// Releases the savepoint, which keeps its writes. If that fails, rolls back to it and returns the error.
    pub(super) async fn release(&mut self) -> Result<(), Error> {
        // Wait until sqlx's count of open transactions and savepoints is up to date.
        DB::settle(self.nest.connection()).await.map_err(Error::at_seal)?;
        // Check the depth first. It is too high if the closure left a nested transaction open, and too low if sqlx has
        // rolled back some of the closure's writes.
        let depth = self.outer + 1 + usize::from(self.has_spare);
        let released = if nesting::depth::<DB>(self.nest.connection()) == depth {
            // If this future is dropped during RELEASE, it is unknown whether the writes are kept.
            self.is_kept = None;
            let released = DB::release(self.nest.connection(), self.outer).await;
            released.map_err(Error::at_unread_result)
        } else {
            Err(Error::transaction_lost())
        };

        if let Err(error) = &released {
            if error.is_out_of_step() {
                // The connection returned the answer to another statement, so a rollback could not be trusted either.
                DB::disconnect(self.nest.connection()).await;
            } else {
                self.roll_back().await;
            }
        }

        // Tell the drop that there is nothing to roll back, and whether to keep the savepoint's events.
        self.is_over = true;
        self.is_kept = Some(released.is_ok());
        released
    }

    /// Rolls back to the savepoint. If that fails, makes sure that the transaction can no longer commit.
    pub(super) async fn roll_back(&mut self) {
        // Wait for any unfinished statement on the connection. Ignore an error, because the rollback below then fails
        // too, and that failure is handled.
        DB::settle(self.nest.connection()).await.ok();
        let conn = self.nest.connection();
        if nesting::depth::<DB>(conn) <= self.outer {
            // The closure has ended the savepoint itself, and may have released it. A savepoint with its name need not
            // be this one, so give the transaction up.
            DB::doom(conn, self.outer).await;
        } else {
            // After a protocol error, the connection cannot be trusted, so close it. After any other, `doom` keeps the
            // transaction from committing.
            match DB::roll_back_savepoint(conn, self.outer).await {
                Ok(()) => {}
                Err(sqlx::Error::Protocol(_)) => DB::disconnect(conn).await,
                Err(_) => DB::doom(conn, self.outer).await,
            }
        }
        self.is_over = true;
    }
}

impl<DB: Backend, C: Nest<DB>> Drop for Savepoint<'_, DB, C> {
    fn drop(&mut self) {
        if !self.is_over {
            // Roll one level back even if the closure has ended both. sqlx's depth is then below `outer`, by which the
            // owner of the transaction sees that it is lost.
            if self.has_spare {
                nesting::start_rollback::<DB>(self.nest.connection());
            }
            DB::drop_to(self.nest.connection(), self.outer);
        }
        #[cfg(feature = "outbox")]
        if let Some(events) = self.nest.events() {
            match self.is_kept {
                Some(true) => {}
                Some(false) => events.truncate(self.events),
                None => events.is_in_doubt |= events.rows.len() > self.events,
            }
        }
    }
}
