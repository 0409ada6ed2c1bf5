//! Holds a delivery's connection. An *effect*, a call to another system, can release the connection while it waits for
//! that system, and can use it to record the call outside any transaction.
#![cfg_attr(not(feature = "effects"), allow(dead_code, reason = "only effects use it"))]

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::route::Route;
use crate::error::Error;
use crate::protocol::connection::{ConnectionGuard, Lending};
use crate::protocol::stores::Deriving;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::nesting;
use crate::verdict::http_trail::HttpTrail;
use crate::verdict::received::Received;

/// Holds a delivery's connection, which can be released while an effect is called and then taken again.
pub(crate) struct ConnectionSlot<'c, DB: Backend> {
    pub(crate) guard: Option<ConnectionGuard<'c, DB>>,
    /// Where to get another connection.
    pub(crate) pool: Option<Pool<DB>>,
    lender: Option<Lending<DB>>,
    persistent: bool,
    pub(crate) received: Option<Received>,
    pub(crate) route: Route,
    /// Whether the connection is known to have no transaction that sqlx does not count.
    is_checked: bool,
}

impl<'c, DB: Backend> ConnectionSlot<'c, DB> {
    pub(crate) fn new() -> Self {
        Self {
            guard: None,
            pool: None,
            lender: None,
            persistent: true,
            received: None,
            route: Route::default(),
            is_checked: false,
        }
    }

    /// Stores the delivery's first connection, and remembers its settings, which also apply to any connection that
    /// replaces it.
    pub(crate) fn open(&mut self, guard: ConnectionGuard<'c, DB>) {
        self.persistent = guard.persistent;
        self.received.clone_from(&guard.received);
        self.route.clone_from(&guard.route);
        self.lender.clone_from(&guard.lender);
        self.guard = Some(guard);
    }

    /// Returns the connection, and first takes a new one if the last was released.
    pub(crate) async fn guard(&mut self) -> Result<&mut ConnectionGuard<'c, DB>, Error> {
        if let (None, Some(pool)) = (&self.guard, &self.pool) {
            let mut guard = match self.lender.clone() {
                Some((lender, pipelines)) => lender.lend(pipelines).await?,
                None => ConnectionGuard::acquire(pool).await?,
            };
            guard.persistent = self.persistent;
            guard.received.clone_from(&self.received);
            self.is_checked = false;
            self.guard = Some(guard);
        }
        self.guard.as_mut().ok_or_else(Error::transaction_lost)
    }

    /// Releases the connection, so that others can use it. Keeps a connection that belongs to the caller, and a
    /// `Worker`'s connection unless it is broken.
    pub(crate) fn release(&mut self) {
        self.guard
            .take_if(|guard| self.pool.is_some() && (guard.owns_connection() || !guard.is_usable()));
    }

    /// Records which schema or database this delivery uses, so that idem can warn if a second one would produce the
    /// same idempotency keys for effects. Errors are ignored here, because the next statement reports them.
    pub(crate) async fn note_store(&mut self) {
        let deriving = Deriving {
            route: &self.route,
            path: "",
        };
        if let Some(guard) = &mut self.guard
            && deriving.is_new()
        {
            let noted = guard.run(|conn| async move {
                match deriving.note::<DB>(conn).await {
                    // The server refused the statement, which leaves the connection in a known state.
                    Err(sqlx::Error::Database(_)) => Ok(()),
                    noted => noted,
                }
            });
            noted.await.ok();
            self.guard.take_if(|guard| self.pool.is_some() && !guard.is_usable());
        }
    }

    pub(crate) fn close(&mut self) {
        self.guard.iter_mut().for_each(ConnectionGuard::close);
    }

    /// If the consumer is shutting down, returns how much longer it waits for this delivery.
    #[cfg(feature = "effects")]
    pub(crate) fn time_left(&self) -> Option<std::time::Duration> {
        self.received.as_ref()?.trail().deadline.as_ref()?.time_left()
    }

    /// Calls `work` with the notes about the HTTP request that this delivery answers. Returns `None` for a message.
    pub(crate) fn with_http<T>(&self, work: impl FnOnce(&mut HttpTrail) -> T) -> Option<T> {
        self.received.as_ref()?.trail().http.as_deref_mut().map(work)
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.letter().is_some()
    }

    pub(crate) fn letter(&self) -> Option<(i64, i64)> {
        self.received.as_ref()?.0.letter
    }

    /// Whether a statement that failed like this may succeed in a moment.
    pub(crate) fn may_retry(&self, error: &Error) -> bool {
        let (Error::Database { source, .. } | Error::InFlight(source)) = error else {
            return false;
        };
        match codes::classify(source) {
            ErrorClass::Conflict | ErrorClass::LockTimeout => true,
            ErrorClass::Disconnected | ErrorClass::Transient => {
                self.pool.as_ref().is_some_and(|pool| !pool.is_closed())
            }
            _ => false,
        }
    }

    /// Returns the connection for a statement that must commit at once, and fails if the connection is in a
    /// transaction. On PostgreSQL and MySQL, a pooled connection is not checked, because the statement's own COMMIT
    /// ends whatever was left open on it.
    pub(crate) async fn outside_transaction(&mut self) -> Result<&mut ConnectionGuard<'c, DB>, Error> {
        self.guard().await?;
        let needs_check = (self.pool.is_none() || DB::IN_TRANSACTION.is_none()) && !self.is_checked;
        if needs_check && is_in_transaction(self.guard().await?).await.map_err(Error::at_begin)? {
            return Err(match self.pool {
                Some(_) => {
                    self.close();
                    Error::outer_transaction()
                }
                None => Error::Combination(
                    "an effect must be recorded before it is called, but this connection is in a transaction or has `autocommit` off; pass a pool, or end the transaction first",
                ),
            });
        }
        self.is_checked = true;
        self.guard().await
    }
}

async fn is_in_transaction<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> sqlx::Result<bool> {
    let Some(query) = DB::IN_TRANSACTION else {
        return Ok(DB::is_alive(guard.connection()).await);
    };
    if nesting::depth::<DB>(guard.connection()) > 0 {
        return Ok(true);
    }
    let is_open = guard.run(|conn| async move {
        match DB::query(conn, query.to_owned()).await {
            Ok(result) => Ok(!result.rows.is_empty()),
            // The SQLSTATE class "invalid transaction state".
            Err(sqlx::Error::Database(error)) if error.code().is_some_and(|code| code.starts_with("25")) => Ok(true),
            Err(error) => Err(error),
        }
    });
    is_open.await
}
