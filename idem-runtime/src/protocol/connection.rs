//! A delivery's connection, and what happens to it when the delivery is dropped.

use std::time::Instant;

use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::database::dialect::{self, BoxFuture, Dialect, Limit};
use crate::database::parked::Prepared;
use crate::database::route::Route;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::recall::OnCommit;
use crate::verdict::received::Received;

/// The connection of one delivery. Dropped at any point, it restores the connection's state or closes the connection.
#[doc(hidden)]
pub struct Link<'c, DB: Dialect> {
    connection: Connection<'c, DB>,
    undo: Undo<DB>,
    /// Whether to join the caller's transaction.
    pub(crate) joins: bool,
    pub(crate) persistent: bool,
    /// Set if the connection was parked when it was taken.
    pub(crate) parked: Option<Prepared>,
    pub(crate) received: Option<Received>,
    pub(crate) route: Route,
}

/// Where a worker keeps its connection between deliveries, and since when.
pub(crate) type Home<DB> = Option<(PoolConnection<DB>, Instant)>;

enum Connection<'c, DB: Dialect> {
    Pooled(PoolConnection<DB>),
    HeldOfPool(&'c mut PoolConnection<DB>),
    Held(&'c mut DB::Connection),
    /// A worker's, which only gets it back in a known state.
    Lent(PoolConnection<DB>, &'c mut Home<DB>),
    /// Only within the link's drop.
    GivenBack,
}

impl<DB: Dialect> Drop for Link<'_, DB> {
    fn drop(&mut self) {
        if !self.undo.is_nothing() {
            self.clean_up();
        } else if let Connection::Lent(connection, home) =
            std::mem::replace(&mut self.connection, Connection::GivenBack)
        {
            *home = Some((connection, Instant::now()));
        }
    }
}

impl<'c, DB: Dialect> Link<'c, DB> {
    fn clean_up(&mut self) {
        if self.undo.close {
            match &mut self.connection {
                Connection::Pooled(connection) | Connection::Lent(connection, _) => return connection.close_on_drop(),
                // The caller may go on using it until it returns it to the pool.
                Connection::HeldOfPool(connection) => connection.close_on_drop(),
                Connection::Held(_) | Connection::GivenBack => {}
            }
        }
        // A connection that cannot be closed from here is not left in a transaction.
        let (conn, undo) = self.split();
        if let Some(outer) = undo.outer {
            DB::drop_delivery(conn, &mut undo.anchor, outer);
        }
        DB::start_lifting_fence(conn, &mut undo.anchor);
        if let Some(limit) = undo.limit {
            DB::start_lifting_limit(conn, limit);
        }
    }

    fn new(connection: Connection<'c, DB>, route: Route) -> Self {
        Self {
            connection,
            undo: Undo::nothing(),
            joins: false,
            persistent: true,
            parked: None,
            received: None,
            route,
        }
    }

    /// Takes a connection of the pool.
    pub(crate) fn of_pool(pool: &Pool<DB>) -> BoxFuture<'c, Result<Self, Error>> {
        let (connection, route) = (pool.acquire(), Route::of(pool));
        Box::pin(async move {
            let connection = connection.await.map_err(Error::database(Step::Acquire))?;
            Ok(Self::new(Connection::Pooled(connection), route))
        })
    }

    pub(crate) fn lent(connection: PoolConnection<DB>, home: &'c mut Home<DB>, pool: &Pool<DB>) -> Self {
        Self::new(Connection::Lent(connection, home), Route::of(pool))
    }

    pub(crate) fn held_of_pool(connection: &'c mut PoolConnection<DB>) -> Self {
        Self::new(Connection::HeldOfPool(connection), Route::default())
    }

    pub(crate) fn held(connection: &'c mut DB::Connection) -> Self {
        Self::new(Connection::Held(connection), Route::default())
    }

    /// The caller's connection, with a transaction to join.
    pub(crate) fn joining(connection: &'c mut DB::Connection, route: Route) -> Self {
        let mut link = Self::new(Connection::Held(connection), route);
        link.joins = true;
        link
    }

    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        self.split().0
    }

    pub(crate) fn connection_ref(&self) -> &DB::Connection {
        match &self.connection {
            Connection::Pooled(connection) | Connection::Lent(connection, _) => connection,
            Connection::HeldOfPool(connection) => connection,
            Connection::Held(connection) => connection,
            Connection::GivenBack => unreachable!("the link has been dropped"),
        }
    }

    pub(crate) fn split(&mut self) -> (&mut DB::Connection, &mut Undo<DB>) {
        let connection = match &mut self.connection {
            Connection::Pooled(connection) | Connection::Lent(connection, _) => &mut **connection,
            Connection::HeldOfPool(connection) => connection,
            Connection::Held(connection) => connection,
            Connection::GivenBack => unreachable!("the link has been dropped"),
        };
        (connection, &mut self.undo)
    }

    /// The connection, for use outside of a delivery. If the link is dropped before [`disarm`](Self::disarm), the
    /// connection is closed.
    pub(crate) fn guarded(&mut self) -> &mut DB::Connection {
        let (conn, undo) = self.split();
        undo.close = DB::CLOSES;
        conn
    }

    /// Ends the use that [`guarded`](Self::guarded) began: it has left nothing behind.
    pub(crate) fn disarm(&mut self) {
        self.undo = Undo::nothing();
    }

    /// Says that a transaction was begun at this sqlx depth outside of a delivery: dropping the link rolls it back.
    pub(crate) fn rolls_back_to(&mut self, outer: usize) {
        self.undo.outer = Some(outer);
    }

    /// After an error, ends what is open above this depth if dropping the link does not close the connection: closing
    /// would lose an in-memory database.
    pub(crate) async fn give_up(&mut self, outer: usize) {
        let conn = self.connection();
        if !DB::CLOSES && DB::settle(conn).await.is_ok() {
            self.undo = match dialect::roll_back_to::<DB>(self.connection(), outer).await {
                Ok(()) => Undo::nothing(),
                Err(_) => Undo::by_closing(),
            };
        }
    }

    /// Closes a connection that came with a forgotten transaction.
    pub(crate) fn close(&mut self) {
        self.undo = Undo::by_closing();
    }

    /// Whether the connection belongs to a pool, so its holder cannot know of any open transaction on it.
    pub(crate) fn is_of_pool(&self) -> bool {
        !matches!(self.connection, Connection::Held(_))
    }

    /// Whether what last ran on the connection has left it in a known state.
    pub(crate) fn is_usable(&self) -> bool {
        self.undo.is_nothing()
    }

    /// In a replay, the letter's id and revision.
    pub(crate) fn letter(&self) -> Option<(i64, i64)> {
        self.received.as_ref()?.0.letter
    }

    pub(crate) fn returns_to_pool(&self) -> bool {
        matches!(self.connection, Connection::Pooled(_))
    }
}

/// What the drop of a [`Link`] has to undo.
pub(crate) struct Undo<DB: Dialect> {
    /// Close the connection instead of returning it to its pool, because its state is unknown.
    pub(crate) close: bool,
    /// Roll back to this sqlx depth, which the delivery started from.
    pub(crate) outer: Option<usize>,
    /// The savepoint was refused, and sqlx may have rolled back more than that.
    pub(crate) is_refused: bool,
    /// Restore the session's own bound for waits.
    pub(crate) limit: Option<Limit>,
    /// What the claim learned about its transaction and session.
    pub(crate) anchor: DB::Anchor,
    /// Dropped without a call unless the transaction commits.
    pub(crate) on_commit: Option<OnCommit>,
}

impl<DB: Dialect> Undo<DB> {
    pub(crate) fn nothing() -> Self {
        Self {
            close: false,
            outer: None,
            is_refused: false,
            limit: None,
            anchor: DB::Anchor::default(),
            on_commit: None,
        }
    }

    fn is_nothing(&self) -> bool {
        !self.close && self.outer.is_none() && self.limit.is_none()
    }

    /// For a connection in an unknown state.
    pub(crate) fn by_closing() -> Self {
        Self {
            close: true,
            ..Self::nothing()
        }
    }
}
