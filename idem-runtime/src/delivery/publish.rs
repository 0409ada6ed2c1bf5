//! The ways to publish an event to the outbox: from a handler, from a claim, and in the caller's own transaction.

use sqlx::Transaction;

use crate::backend::Backend;
use crate::backend::events;
use crate::delivery::claim::Claim;
use crate::delivery::once::AsyncFunc;
use crate::delivery::outer::Outer;
use crate::delivery::savepoint::{Nest, Savepoint};
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::draft::Event;
use crate::event::id::EventId;
use crate::event::pending::Pending;
use crate::message::tenant::Tenant;
use crate::protocol::tenant::OfTenant;
use crate::util::erased::erased;

impl<DB: Backend> Tx<'_, DB> {
    /// Publishes an event if and only if the delivery commits.
    ///
    /// The call writes nothing yet. One statement inserts all events when the body has returned, and so after every
    /// lock that the body takes: events of one key leave in the order in which their deliveries held those locks. A
    /// delivery that joins a transaction, such as another handler's, inserts its events when it ends itself: before
    /// that transaction's later locks, and before that handler's events.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidEvent`]. Earlier events are not affected.
    pub fn publish(&mut self, event: Event) -> Result<EventId, Error> {
        Ok(self.events.push(self.consumer, self.received.as_ref(), event)?)
    }

    /// Like [`savepoint`](Self::savepoint), but the closure gets the `Tx`, and so can publish. If it fails, its events
    /// are rolled back with its writes. If it has published and is dropped during its RELEASE, the delivery fails with
    /// [`Error::TransactionLost`].
    ///
    /// Other savepoints, including sqlx's own, borrow the connection, so nothing can be published while they are open.
    /// A `SAVEPOINT` and `ROLLBACK TO` in your own SQL do not take events back, and a `COMMIT` in your own SQL commits
    /// the claim without them.
    ///
    /// # Errors
    ///
    /// As for [`savepoint`](crate::savepoint()).
    pub async fn nested<F, T, E>(&mut self, body: F) -> Result<T, E>
    where
        F: for<'a, 't> AsyncFunc<&'a mut Tx<'t, DB>, Result<T, E>, Fut: Send>,
        E: From<Error>,
    {
        let savepoint = Savepoint::<DB, Self>::set_with_spare(self).await?;
        let result = body(savepoint.nest).await;
        savepoint.end(result).await
    }
}

impl<DB: Backend> Nest<DB> for Tx<'_, DB> {
    fn connection(&mut self) -> &mut DB::Connection {
        self
    }

    fn events(&mut self) -> Option<&mut Pending> {
        Some(&mut self.events)
    }
}

impl<DB: Backend> Claim<'_, DB> {
    /// Like [`Tx::publish`]. The events are written by [`commit`](Claim::commit).
    ///
    /// # Errors
    ///
    /// [`Error::InvalidEvent`]. Earlier events are not affected.
    pub fn publish(&mut self, event: Event) -> Result<EventId, Error> {
        Ok(self.events.push(&self.consumer, self.guard.received.as_ref(), event)?)
    }
}

/// Publishes an event in your own transaction, where no message is being handled.
///
/// Unlike [`Tx::publish`], it writes at once. So call it last, after the statements that lock your rows: otherwise two
/// transactions may take their positions in the outbox in one order, and commit in the other.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, order: i64) -> Result<(), sqlx::Error> {
/// let mut transaction = idem::begin(pool).await?;
/// sqlx::query("INSERT INTO orders VALUES (?)").bind(order).execute(&mut *transaction).await?;
/// idem::publish(&mut transaction, idem::Event::new("orders.placed", &order).key(order)).await?;
/// transaction.commit().await?;
/// idem::outbox::wake();
/// # Ok(())
/// # }
/// ```
///
/// It has the server prove that a transaction is still
/// open. With the INSERT, that takes up to three round trips. On MySQL, the proof is a statement that fails with error
/// 1568, so expect that error in the server's statistics. The proof cannot tell your transaction from one that has
/// begun since: by a `BEGIN` in your own SQL, by a query on MariaDB or MySQL with `autocommit = 0`, or by a nested
/// `begin()` on SQLite. A transaction from `idem::begin` refuses to commit in those cases.
///
/// # Errors
///
/// [`Error::InvalidEvent`] before anything is written, and [`Error::Database`]. [`Error::OuterTransaction`] if the
/// database has already ended or aborted the transaction, for example after a deadlock whose error was dropped; nothing
/// is written then.
pub async fn publish<DB: Backend>(
    transaction: &mut impl OpenTransaction<Database = DB>,
    event: Event,
) -> Result<EventId, Error> {
    let draft = event.0?;
    let id = draft.id(transaction.tenant()).unwrap_or_else(EventId::fresh);
    let insert = events::insert(DB::SYNTAX, "", &[draft.into_row(&id)?]);
    let written = erased(DB::write_if_open(OpenTransaction::connection(transaction), insert)).await;
    let is_written = written.map_err(Error::database(Step::Publish))?;
    if is_written {
        Ok(id)
    } else {
        Err(Error::outer_transaction())
    }
}

/// What [`publish`] takes: a [`sqlx::Transaction`], or what [`begin`](crate::begin()) returns.
#[diagnostic::on_unimplemented(
    message = "an event must commit together with the writes that it reports, and `{Self}` is not your own transaction",
    label = "expected `&mut transaction`",
    note = "begin one: `let mut transaction = idem::begin(&pool).await?;`",
    note = "in a handler, declare `tx: &mut idem::Tx<'_, DB>` and write `tx.publish(event)?`"
)]
pub trait OpenTransaction: Send {
    /// The transaction's database.
    type Database: Backend;

    #[doc(hidden)]
    fn connection(&mut self) -> &mut <Self::Database as sqlx::Database>::Connection;

    #[doc(hidden)]
    fn tenant(&self) -> Option<&Tenant> {
        None
    }
}

#[diagnostic::do_not_recommend]
impl<T: OpenTransaction> OpenTransaction for OfTenant<&mut T> {
    type Database = T::Database;

    fn connection(&mut self) -> &mut <T::Database as sqlx::Database>::Connection {
        self.source.connection()
    }

    fn tenant(&self) -> Option<&Tenant> {
        Some(&self.tenant)
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> OpenTransaction for Transaction<'_, DB> {
    type Database = DB;

    fn connection(&mut self) -> &mut DB::Connection {
        self
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> OpenTransaction for Outer<'_, DB> {
    type Database = DB;

    fn tenant(&self) -> Option<&Tenant> {
        self.guard.route.tenant.as_ref()
    }

    fn connection(&mut self) -> &mut DB::Connection {
        self
    }
}
