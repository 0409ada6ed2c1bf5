//! `Tx`: a handler's transaction, together with what is known about its delivery.

use std::ops::{Deref, DerefMut};

use crate::backend::Backend;
use crate::backend::route::Route;
use crate::delivery::once::AsyncFunc;
use crate::delivery::savepoint::savepoint;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::protocol::connection::{ConnectionGuard, TransactionHandle};
use crate::protocol::source::{Connecting, Source, ready};
use crate::verdict::received::Received;

/// A handler's open transaction, together with the consumer and the key of the message that is being processed.
///
/// A handler under the `#[idempotent]` attribute gets one by declaring `tx: &mut Tx<'_, Postgres>`. idem commits the
/// transaction if the handler returns `Ok`, and rolls it back if the handler returns `Err`, panics or is dropped.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # /* This crate does not depend on the attribute, so it is only shown.
/// #[idempotent(key = "event_id", consumer = "billing")]
/// # */
/// # #[cfg(feature = "sqlite")]
/// async fn add_credit(tx: &mut idem::Tx<'_, sqlx::Sqlite>, event_id: &str) -> Result<(), sqlx::Error> {
///     println!("{} is processing {}", tx.consumer(), tx.key());
///     sqlx::query("INSERT INTO credits (event) VALUES (?)").bind(event_id).execute(&mut *tx).await?;
///     Ok(())
/// }
/// ```
///
/// `&mut Tx` is an [`Executor`](sqlx::Executor), so a query runs on `&mut *tx`, and the last one also on `tx`. A `Tx`
/// derefs to the connection, so you can pass `tx` to a function that takes one. A call to another system belongs in an
/// `#[effect]`. With the feature `outbox`, a `Tx` publishes events.
///
/// If you enable sqlx's feature `derive` without `macros`, `&mut Tx` is not an executor, and queries run on
/// `&mut **tx`.
pub struct Tx<'t, DB: Backend> {
    pub(crate) transaction: TransactionHandle<'t, DB>,
    pub(crate) consumer: &'t str,
    pub(crate) keys: Vec<&'t str>,
    pub(crate) attempt: u32,
    pub(crate) received: Option<Received>,
    pub(crate) route: Route,
    #[cfg(feature = "outbox")]
    pub(crate) events: Box<Pending>,
}

impl<'t, DB: Backend> Tx<'t, DB> {
    /// The consumer's name.
    #[must_use]
    pub fn consumer(&self) -> &'t str {
        self.consumer
    }

    /// The message's key in its stored form. If the message has no key, this is its business key. Under `each`, it is
    /// the key of the first fresh message.
    #[must_use]
    pub fn key(&self) -> &'t str {
        self.keys.first().copied().unwrap_or_default()
    }

    /// Under `each`, the keys of the fresh messages, in order; otherwise the message's key alone.
    #[must_use]
    pub fn keys(&self) -> &[&'t str] {
        &self.keys
    }

    /// The number of this run of the body within its delivery: 1, or more under `retries`. Redeliveries are not
    /// counted; [`received`](Self::received) has the broker's count.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// What came from the broker, if the caller passed it with [`Received::on`]. `None` for a service's batch.
    #[must_use]
    pub fn received(&self) -> Option<&Received> {
        self.received.as_ref().filter(|received| received.0.members.is_empty())
    }

    /// Runs the closure in a savepoint: see [`savepoint`](crate::savepoint()).
    ///
    /// # Errors
    ///
    /// As for [`savepoint`](crate::savepoint()).
    pub async fn savepoint<F, T, E>(&mut self, body: F) -> Result<T, E>
    where
        F: for<'a> AsyncFunc<&'a mut DB::Connection, Result<T, E>, Fut: Send>,
        E: From<Error>,
    {
        savepoint(self.transaction.connection(), body).await
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &'c mut Tx<'_, DB> {
    type Database = DB;

    fn connect(self) -> Connecting<'c, DB> {
        ready(ConnectionGuard::joining(
            self.transaction.connection(),
            self.route.clone(),
        ))
    }
}

impl<DB: Backend> Deref for Tx<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        match &self.transaction {
            TransactionHandle::Transaction(transaction) => transaction,
            TransactionHandle::Connection(conn) => conn,
        }
    }
}

impl<DB: Backend> DerefMut for Tx<'_, DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.transaction.connection()
    }
}

impl<DB: Backend> std::fmt::Debug for Tx<'_, DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tx")
            .field("consumer", &self.consumer)
            .field("keys", &self.keys)
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}
