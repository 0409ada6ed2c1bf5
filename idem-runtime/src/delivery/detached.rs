//! Provides savepoints that do not borrow their connection, for `idem-sea-orm`, whose nested transactions share one.
#![allow(
    clippy::missing_errors_doc,
    reason = "the errors are those of `savepoint` and `publish`"
)]

use std::marker::PhantomData;
use std::time::Duration;

use crate::backend::Backend;
use crate::delivery::savepoint::{Nest, Savepoint};
use crate::delivery::tx::Tx;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::{
    event::{draft::Event, id::EventId, pending::Pending},
    verdict::received::Received,
};

/// A delivery's connection, with its events if it comes from a [`Tx`].
pub struct Lent<'c, DB: Backend> {
    /// The connection.
    pub conn: &'c mut DB::Connection,
    #[cfg(feature = "outbox")]
    events: Option<(&'c mut Pending, &'c str, Option<&'c Received>)>,
}

impl<'c, DB: Backend> Lent<'c, DB> {
    /// A connection that cannot publish.
    pub fn of_connection(conn: &'c mut DB::Connection) -> Self {
        Self {
            conn,
            #[cfg(feature = "outbox")]
            events: None,
        }
    }

    /// A handler's transaction.
    pub fn of_tx(tx: &'c mut Tx<'_, DB>) -> Self {
        Self {
            conn: tx.transaction.connection(),
            #[cfg(feature = "outbox")]
            events: Some((&mut tx.events, tx.consumer, tx.received.as_ref())),
        }
    }

    /// Like [`Tx::publish`].
    #[cfg(feature = "outbox")]
    pub fn publish(&mut self, event: Event) -> Result<EventId, Error> {
        let (events, consumer, received) = self.events.as_mut().ok_or(Error::Combination(
            "this `Orm` has only a connection, which cannot publish; declare `tx: &mut idem::Tx<'_, DB>`, and write `Orm::new(tx)`",
        ))?;
        Ok(events.push(consumer, *received, event)?)
    }
}

impl<DB: Backend> Nest<DB> for Lent<'_, DB> {
    fn connection(&mut self) -> &mut DB::Connection {
        self.conn
    }

    #[cfg(feature = "outbox")]
    fn events(&mut self) -> Option<&mut Pending> {
        self.events.as_mut().map(|(events, ..)| &mut **events)
    }
}

/// An open savepoint that does not borrow its connection. Its owner has to end it, innermost first. Otherwise sqlx's
/// transaction depth stays raised, and the delivery fails its check before COMMIT.
#[derive(Debug)]
pub struct DetachedSavepoint<DB> {
    database: PhantomData<fn() -> DB>,
    outer: usize,
    #[cfg(feature = "outbox")]
    events: usize,
}

impl<DB: Backend> DetachedSavepoint<DB> {
    /// Opens a savepoint.
    pub async fn set(lent: &mut Lent<'_, DB>) -> Result<Self, Error> {
        let mut savepoint = Savepoint::<DB, _>::set(lent).await?;
        savepoint.is_over = true;
        Ok(Self {
            database: PhantomData,
            outer: savepoint.outer,
            #[cfg(feature = "outbox")]
            events: savepoint.events,
        })
    }

    /// Keeps the writes and the events, or rolls them back if that fails.
    pub async fn release(self, lent: &mut Lent<'_, DB>) -> Result<(), Error> {
        self.attach(lent).release().await
    }

    /// Undoes the writes and the events.
    pub async fn roll_back(self, lent: &mut Lent<'_, DB>) {
        self.attach(lent).roll_back().await;
    }

    /// Queues the rollback, for the connection's next use.
    pub fn start_rollback(self, lent: &mut Lent<'_, DB>) {
        drop(self.attach(lent));
    }

    fn attach<C: Nest<DB>>(self, nest: &mut C) -> Savepoint<'_, DB, C> {
        Savepoint {
            nest,
            database: PhantomData,
            outer: self.outer,
            has_spare: false,
            is_over: false,
            #[cfg(feature = "outbox")]
            events: self.events,
            is_kept: Some(false),
        }
    }
}

/// Awaits a future for at most this long, on sqlx's async runtime.
pub async fn within<F: Future>(limit: Duration, future: F) -> Option<F::Output> {
    crate::util::sqlx_internals::timeout(limit, future).await.ok()
}
