use std::future::{Future, ready};
use std::pin::Pin;

use sqlx::{SqlSafeStr, SqlStr, Transaction};

#[cfg(feature = "outbox")]
use crate::database::events::EventRow;
use crate::database::in_flight::InFlight;
use crate::database::isolation::Isolation;
use crate::database::level;
use crate::database::parked::Parked;
use crate::database::rows::{Call, Rows};
use crate::database::which::{Kind, Which};
use crate::fault::{self, Fault};

/// A database that holds claims: `Postgres`, `MySql` (also for MariaDB) or `Sqlite`, each behind the feature of the
/// same name. The trait is sealed, because the library's guarantees are tested for each database.
#[diagnostic::on_unimplemented(
    message = "idem does not support the database `{Self}`, or its feature is not enabled",
    note = "enable the feature `postgres`, `mysql` or `sqlite` of the crate `idem-sqlx`; sqlx's `Any` is not supported, because its errors have no codes"
)]
pub trait Backend: Dialect {}

impl<DB: Dialect> Backend for DB {}

pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

#[diagnostic::on_unimplemented(
    message = "idem does not support the database `{Self}`, or its feature is not enabled",
    note = "enable the feature `postgres`, `mysql` or `sqlite` of the crate `idem-sqlx`; sqlx's `Any` is not supported, because its errors have no codes",
    note = "idem needs sqlx 0.9: if the type is right, another version may be in the tree (`cargo tree -d`)"
)]
/// How each database opens, seals and ends a delivery's transaction. The algorithm itself is in `protocol/session.rs`.
pub trait Dialect: Rows {
    /// Which database it is.
    const KIND: Kind;

    /// The connection as its concrete type.
    fn which(conn: &mut Self::Connection) -> Which<'_>;

    /// Opens the transaction at depth 0, at this isolation level or the session's default. If this also bounds the
    /// claim's waits, the claim lifts that bound.
    fn begin_with(isolation: Option<Isolation>, wait: Wait) -> SqlStr;

    /// Opens a transaction at depth 0 for deliveries to join.
    fn begin_outer(isolation: Option<Isolation>) -> SqlStr;

    /// Whether a worker [parks](super::parked) its connection. That pays only where statements are round trips.
    const PARKS: bool = true;

    /// Ends the empty transaction with which a connection is parked.
    const PARK: &str = "ROLLBACK";

    /// The anchor of a delivery on a parked connection.
    fn parked(parked: Parked) -> Self::Anchor {
        let _ = parked;
        Self::Anchor::default()
    }

    /// Replaces the claim in a transaction that [`Dialect::begin_outer`] has opened: sets the anchor and the fence.
    fn anchor(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Whether a delivery that is dropped half-way closes its connection, because a running statement may leave an
    /// answer behind that would be taken for that to the next one.
    const CLOSES: bool = true;

    /// Whether transactions support isolation levels; otherwise they are always serializable.
    const HAS_LEVELS: bool = true;

    /// Whether sqlx keeps its depth on this thread, so that a dropped delivery sees how far a running BEGIN or
    /// SAVEPOINT has raised it. When exactly sqlx raises it differs between patch versions.
    const COUNTS_HERE: bool = true;

    /// Runs after a fresh claim and before the body: from here on, only the delivery itself can commit.
    fn fence(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (conn, anchor);
        ready(Ok(()))
    }

    /// Opens the fence of a dropped delivery, after whatever is still running on the connection.
    fn start_lifting_fence(conn: &mut Self::Connection, anchor: &mut Self::Anchor) {
        let _ = (conn, anchor);
    }

    /// Seals and commits the transaction that [`Dialect::begin_with`] has opened, and resets sqlx's depth to 0 unless
    /// the connection is parked. If it returns to its pool right after, something may be left for it to send.
    fn seal_and_commit(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
        returns_to_pool: bool,
    ) -> impl Future<Output = Result<(), Unfinished>> + Send;

    /// The session's setting by which the claim has found its table. Empty if there is no such setting.
    fn path(anchor: &Self::Anchor) -> &str;

    /// Proves that the transaction is still the one that [`Dialect::begin_with`] opened, unless the statement that
    /// stores a value does that itself.
    fn prove(
        conn: &mut Self::Connection,
        anchor: &Self::Anchor,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (conn, anchor);
        ready(Ok(()))
    }

    /// Inserts the delivery's events, or has the seal do so. If the delivery's transaction is gone, they must not stay.
    #[cfg(feature = "outbox")]
    fn publish(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
        events: &[EventRow],
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Commits a transaction at depth 1 that [`Dialect::begin_with`] did not open, and detects as well as it can that
    /// it is dead.
    fn commit_foreign(conn: &mut Self::Connection) -> impl Future<Output = Result<(), Unfinished>> + Send {
        async move {
            let committed = level::commit::<Self>(conn).await;
            committed.map_err(Unfinished::Commit)
        }
    }

    /// Runs after a savepoint could not be set at this depth: sqlx may have queued a rollback of more than the
    /// library's own work. Leaves the transaction as dead as it was.
    fn after_failed_savepoint(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = ()> + Send {
        let _ = (conn, outer);
        ready(())
    }

    /// Opens a savepoint within an open transaction. Unlike sqlx's own nested `begin`, it leaves the outer transaction
    /// unchanged if it is dropped half-way.
    fn savepoint(conn: &mut Self::Connection) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Queues a rollback to this depth, for a savepoint that is dropped.
    fn drop_to(conn: &mut Self::Connection, outer: usize) {
        while level::depth::<Self>(conn) > outer {
            level::start_rollback::<Self>(conn);
        }
    }

    /// Like [`Dialect::drop_to`], for a delivery.
    fn drop_delivery(conn: &mut Self::Connection, anchor: &mut Self::Anchor, outer: usize) {
        let _ = anchor;
        Self::drop_to(conn, outer);
    }

    /// Runs before the savepoint of a delivery in the caller's transaction.
    fn before_savepoint(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (conn, anchor);
        ready(Ok(()))
    }

    /// Makes sure that the transaction cannot be committed, after a rollback to this depth has failed.
    fn doom(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = ()> + Send {
        let _ = outer;
        async move {
            Self::run(conn, "ROLLBACK").await.ok();
        }
    }

    /// Rolls back a claim that is not fresh, or that failed. No body has run.
    fn roll_back_claim(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
        outer: usize,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = anchor;
        roll_back_to::<Self>(conn, outer)
    }

    /// Seals a delivery in the caller's transaction, and releases its savepoint, which is the innermost one.
    fn seal_and_release(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Rolls back what is open above `outer`, after a body that may have done anything its connection allows. After an
    /// error, the connection's state is unknown.
    fn undo(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
        outer: usize,
        returns_to_pool: bool,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send;

    /// Makes the server close the connection, so that its holder cannot go on using it.
    fn disconnect(conn: &mut Self::Connection) -> impl Future<Output = ()> + Send {
        let _ = conn;
        ready(())
    }

    /// Releases the innermost savepoint.
    fn release(conn: &mut Self::Connection) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        level::commit::<Self>(conn)
    }

    /// Rolls back to the innermost savepoint, and removes it.
    fn roll_back_savepoint(conn: &mut Self::Connection) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        level::rollback::<Self>(conn)
    }

    /// Like [`Dialect::savepoint`], but returns an sqlx transaction.
    fn nested(conn: &mut Self::Connection) -> impl Future<Output = Result<Transaction<'_, Self>, sqlx::Error>> + Send;

    /// Runs statements whose answers do not matter. Boxed, since the compiler cannot prove that a future which captures
    /// the text's type is `Send`.
    fn run<'a>(
        conn: &'a mut Self::Connection,
        sql: impl SqlSafeStr + Send + 'a,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>>;

    /// Brings sqlx's depth up to date, if another thread keeps it.
    fn settle(conn: &mut Self::Connection) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = conn;
        ready(Ok(()))
    }

    /// Whether the transaction that sqlx believes to be open really is. Some databases end one on their own, and sqlx
    /// does not notice.
    fn is_alive(conn: &mut Self::Connection) -> impl Future<Output = bool> + Send {
        let _ = conn;
        ready(true)
    }

    /// Lowers sqlx's depth to `outer` after the database has ended the transaction on its own.
    fn lower_depth(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (conn, outer);
        let text = "the transaction is in an unknown state".to_owned();
        ready(Err(sqlx::Error::Protocol(text)))
    }

    /// Ends the delivery's own transaction after a claim that lost a conflict, so that the next claim starts like the
    /// first one.
    fn claim_again(
        conn: &mut Self::Connection,
        anchor: &mut Self::Anchor,
        call: Call<'_>,
    ) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (anchor, call);
        Self::run(conn, "ROLLBACK")
    }

    /// Bounds how long the delivery waits, if it is BEGIN that waits, and returns the session's own bound. Changes
    /// nothing if it fails.
    fn limit_wait(
        conn: &mut Self::Connection,
        in_flight: InFlight,
    ) -> impl Future<Output = Result<Option<Limit>, sqlx::Error>> + Send {
        let _ = (conn, in_flight);
        ready(Ok(None))
    }

    /// Restores the session's own bound.
    fn lift_limit(conn: &mut Self::Connection, limit: Limit) -> impl Future<Output = Result<(), sqlx::Error>> + Send {
        let _ = (conn, limit);
        ready(Ok(()))
    }

    /// Like [`Dialect::lift_limit`], without waiting for it.
    fn start_lifting_limit(conn: &mut Self::Connection, limit: Limit) {
        let _ = (conn, limit);
    }
}

/// Rolls back to this depth, even if the database has already rolled back on its own and sqlx does not know.
pub(crate) async fn roll_back_to<DB: Dialect>(conn: &mut DB::Connection, outer: usize) -> Result<(), sqlx::Error> {
    while level::depth::<DB>(conn) > outer {
        if let Err(error) = level::rollback::<DB>(conn).await {
            let is_gone = fault::of(&error) == Fault::NoTransaction || !DB::is_alive(conn).await;
            if !is_gone {
                return Err(error);
            }
            DB::lower_depth(conn, outer).await?;
        }
    }
    Ok(())
}

/// The session's own bound for waits.
#[derive(Debug, Clone, Copy)]
pub struct Limit(pub(crate) i32);

/// How long the claim may wait for others in total.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub(crate) in_flight: InFlight,
    /// The number of claims, whose own work takes time, too.
    pub(crate) claims: usize,
}

/// The point at which the end of a delivery failed.
#[derive(Debug)]
pub enum Unfinished {
    /// At the insert of its events, before the seal.
    Events(sqlx::Error),
    /// At the seal, whose statements run none of the user's code.
    Seal(sqlx::Error),
    /// At COMMIT, which also runs deferred constraints and triggers.
    Commit(sqlx::Error),
    /// There was no transaction to commit.
    Lost,
    /// At or after COMMIT, so it is unknown whether it took effect.
    Unknown(sqlx::Error),
}
