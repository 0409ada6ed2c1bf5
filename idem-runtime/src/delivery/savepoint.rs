use sqlx::{AssertSqlSafe, Connection, Database};

use crate::database::dialect::{Backend, Dialect as _};
use crate::database::level;
use crate::delivery::once::AsyncFunc;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;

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
/// It takes a connection, a [`Tx`](crate::Tx) or a [`Claim`](crate::delivery::Claim), and passes the same to the
/// closure. Events that the closure publishes are rolled back with its writes.
///
/// It may be dropped half-way: the savepoint is rolled back, and the transaction stays as it was. If it is dropped
/// during its RELEASE, the part is kept on PostgreSQL, and on MySQL the transaction may fail at its next statement with
/// a transient error; if the part has published events, the delivery fails on every database. (sqlx's own nested `begin()` rolls the whole transaction back if it is dropped before it
/// completes.) On MySQL a deadlock ends the whole transaction, even within a savepoint; the delivery reports that as
/// [`Error::TransactionLost`].
///
/// # Errors
///
/// The closure's own error, or the library's, converted with `E::from(error)`: [`Error::OuterTransaction`] in an
/// aborted transaction, [`Error::TransactionLost`] outside of a transaction, and the database's errors from SAVEPOINT
/// and RELEASE.
pub async fn savepoint<C, F, T, E>(conn: &mut C, body: F) -> Result<T, E>
where
    C: Nest,
    F: for<'t> AsyncFunc<&'t mut C, Result<T, E>, Fut: Send>,
    E: From<Error>,
{
    let mut savepoint = Savepoint::set(conn).await?;
    match body(savepoint.nest).await {
        Ok(value) => {
            savepoint.release().await?;
            Ok(value)
        }
        Err(error) => {
            savepoint.roll_back().await;
            Err(error)
        }
    }
}

/// What [`savepoint`] takes: a connection, a [`Tx`](crate::Tx) or a [`Claim`](crate::delivery::Claim).
#[diagnostic::on_unimplemented(
    message = "a savepoint cannot be set on `{Self}`",
    label = "expected a connection, an `idem::Tx` or a claim",
    note = "for a `sqlx::Transaction`, pass its connection: `&mut *transaction`, or `&mut **tx` for a reference"
)]
pub trait Nest: Send {
    /// Its database.
    type Database: Backend;

    #[doc(hidden)]
    fn connection(&mut self) -> &mut <Self::Database as Database>::Connection;

    #[cfg(feature = "outbox")]
    #[doc(hidden)]
    fn events(&mut self) -> Option<&mut Pending> {
        None
    }
}

#[diagnostic::do_not_recommend]
impl<C> Nest for C
where
    C: Connection,
    C::Database: Backend + Database<Connection = C>,
{
    type Database = C::Database;

    fn connection(&mut self) -> &mut C {
        self
    }
}

/// Rolls back when it is dropped.
struct Savepoint<'a, C: Nest> {
    nest: &'a mut C,
    /// sqlx's depth outside.
    outer: usize,
    /// Whether there is nothing to roll back.
    is_over: bool,
    /// How many events were published before it.
    #[cfg(feature = "outbox")]
    events: usize,
    /// Whether the part is kept, or `None` during its RELEASE.
    is_kept: Option<bool>,
}

impl<'a, C: Nest> Savepoint<'a, C> {
    async fn set(nest: &'a mut C) -> Result<Self, Error> {
        let conn = nest.connection();
        C::Database::settle(conn).await.map_err(Error::at_begin)?;
        let outer = level::depth::<C::Database>(conn);
        // If SQLite has ended the transaction, a SAVEPOINT would open a new one.
        if outer == 0 || !C::Database::is_alive(conn).await {
            return Err(Error::transaction_lost());
        }
        let mut savepoint = Self {
            #[cfg(feature = "outbox")]
            events: nest.events().map_or(0, |events| events.rows.len()),
            nest,
            outer,
            is_kept: Some(false),
            is_over: !C::Database::COUNTS_HERE,
        };
        if let Err(error) = C::Database::savepoint(savepoint.nest.connection()).await {
            savepoint.is_over = true;
            C::Database::after_failed_savepoint(savepoint.nest.connection(), outer).await;
            return Err(Error::at_begin(error));
        }
        savepoint.is_over = false;
        Ok(savepoint)
    }

    async fn release(&mut self) -> Result<(), Error> {
        C::Database::settle(self.nest.connection())
            .await
            .map_err(Error::at_seal)?;
        // A savepoint that the closure nested and forgot would be released in place of this one.
        let released = if level::depth::<C::Database>(self.nest.connection()) == self.outer + 1 {
            self.is_kept = None;
            C::Database::release(self.nest.connection())
                .await
                .map_err(Error::at_seal)
        } else {
            Err(Error::transaction_lost())
        };
        if let Err(error) = &released {
            if error.is_out_of_step() {
                C::Database::disconnect(self.nest.connection()).await;
            } else {
                self.roll_back().await;
            }
        }
        self.is_over = true;
        self.is_kept = Some(released.is_ok());
        released
    }

    /// If the rollback fails, the transaction must not be committed either.
    async fn roll_back(&mut self) {
        // If the closure's own nested `begin()` was cancelled, sqlx has already lowered its depth by our level, but the
        // savepoint is still there.
        let rolled_back = if level::depth::<C::Database>(self.nest.connection()) <= self.outer {
            let back = format!("ROLLBACK TO SAVEPOINT _sqlx_savepoint_{}", self.outer);
            C::Database::run(self.nest.connection(), AssertSqlSafe(back)).await
        } else {
            self.roll_back_levels().await
        };
        match rolled_back {
            Ok(()) => {}
            Err(sqlx::Error::Protocol(_)) => C::Database::disconnect(self.nest.connection()).await,
            Err(_) => C::Database::doom(self.nest.connection()).await,
        }
        self.is_over = true;
    }

    async fn roll_back_levels(&mut self) -> Result<(), sqlx::Error> {
        while level::depth::<C::Database>(self.nest.connection()) > self.outer {
            C::Database::roll_back_savepoint(self.nest.connection()).await?;
        }
        Ok(())
    }
}

impl<C: Nest> Drop for Savepoint<'_, C> {
    fn drop(&mut self) {
        if !self.is_over {
            C::Database::drop_to(self.nest.connection(), self.outer);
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
