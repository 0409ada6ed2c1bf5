//! The failures that the test kit injects into a database.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;

use crate::backend::transactions::Transactions;

/// A database into which the test kit can inject failures.
pub trait Inject: Transactions {
    /// Returns the connection as a trait object, because the test kit's thread-local watcher cannot be generic.
    fn injector(conn: &mut Self::Connection) -> &mut dyn Injector;
}

/// The future of an [`Injector`] method.
pub(crate) type Injection<'a, T = ()> = BoxFuture<'a, sqlx::Result<T>>;

/// What the test kit does to a connection.
pub trait Injector: Send {
    /// Makes the server close the connection. Does nothing on an embedded database.
    fn kill(&mut self) -> BoxFuture<'_, ()>;

    /// Creates whatever [`Injector::refuse_write`] needs. It runs on a separate connection, which stays open while
    /// writes are refused.
    fn set_up(&mut self) -> Injection<'_> {
        Box::pin(async { Ok(()) })
    }

    /// Removes what [`Injector::set_up`] has created.
    fn clean_up(&mut self) -> Injection<'_> {
        Box::pin(async { Ok(()) })
    }

    /// The tables that this transaction has written to, if [`Injector::refuse_write`] needs to know them.
    fn written(&mut self) -> Injection<'_, Vec<String>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Makes the database refuse the write with this number, counted from 1.
    fn refuse_write<'a>(&'a mut self, number: u32, tables: &'a BTreeSet<String>) -> Injection<'a>;

    /// Stops refusing, and returns how many writes were attempted.
    fn allow_writes(&mut self) -> Injection<'_, u32>;

    /// Deletes a claim from every claims table.
    fn remove_claim<'a>(&'a mut self, consumer: &'a str, key: &'a str) -> Injection<'a>;
}
