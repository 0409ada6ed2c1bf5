//! Ends the statement of a body that was dropped, so that its locks are released.
//!
//! A server does not notice a closed connection until it has an answer to send, so a slow query or a wait for a lock would
//! go on. On PostgreSQL, the claim asks the server to watch its connection, and closing that is enough. MySQL and MariaDB
//! need a KILL from a second connection.
//!
//! This only applies between the claim and the commit. A COMMIT is never interrupted: see [`unanswered`].

use std::time::Instant;

use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::backend::Backend;
use crate::backend::probe::{Interruption, Session};
use crate::protocol::checkout::SILENCE;
use crate::protocol::unanswered;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, spawn, timeout};

/// Closes a connection on which a statement may be running, and ends that statement if there is an `interruption`.
/// `since` is when the connection was taken from the pool. `permits` are kept for as long as it stays open.
pub(crate) fn close<DB: Backend>(
    mut connection: PoolConnection<DB>,
    interruption: Option<Interruption>,
    pool: Pool<DB>,
    since: Instant,
    permits: impl Send + 'static,
) {
    connection.close_on_drop();
    match interruption {
        Some(Interruption::Close) => {}
        // Keep the connection open until the KILL is done. Once it is closed, a proxy may give its session to another
        // client.
        Some(Interruption::Kill(session)) => {
            drop(spawn(erased(async move {
                let killed = timeout(SILENCE, erased(kill(&pool, &session, since))).await;
                if !matches!(killed, Ok(Ok(true))) {
                    unanswered::close(connection, pool, since, permits);
                }
            })));
        }
        None => unanswered::close(connection, pool, since, permits),
    }
}

/// Connects outside the pool, which may have no connection to spare.
async fn kill<DB: Backend>(pool: &Pool<DB>, session: &Session, since: Instant) -> sqlx::Result<bool> {
    let mut conn = Sqlx::<DB>::connect_with(&pool.connect_options()).await?;
    let killed = DB::kill(&mut conn, session, since.elapsed()).await;
    Sqlx::<DB>::close(conn).await.ok();
    killed
}
