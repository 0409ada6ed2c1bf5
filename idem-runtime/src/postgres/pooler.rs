//! Finds a pooler in transaction mode, and tests whether prepared statements work through it.
//!
//! sqlx numbers each connection's statements from 1. A pooler that does not track them lets one client run another's
//! statement of the same name, without an error if their parameters fit.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use crate::backend::transactions::random_number;
use crate::codes::{self, ErrorClass};
use crate::finding::Finding;
use crate::postgres::query::{run, scalar};
use crate::sqlx_internals::timeout;

/// The timeout for the whole test. It is generous, because a busy pooler queues each of the test's transactions.
const LIMIT: Duration = Duration::from_secs(15);

/// Which of two clients runs each transaction. With this order, a client either changes its session or gets the other
/// client's session, whether the pooler reuses the last session or assigns them round-robin.
const TURNS: [usize; 8] = [0, 1, 1, 0, 0, 0, 1, 0];

/// What the test's two clients observed.
#[derive(Default)]
struct Observations {
    /// The pairs of client index and backend process id that occurred.
    sessions: BTreeSet<(usize, i32)>,
    /// Whether a statement has failed, or has returned another's result.
    has_failed: bool,
}

impl Observations {
    /// Whether a client had several sessions, or a session had several clients.
    fn is_pooled(&self) -> bool {
        let (clients, sessions): (BTreeSet<_>, BTreeSet<_>) = self.sessions.iter().copied().unzip();
        self.sessions.len() > clients.len().min(sessions.len())
    }
}

/// Returns whether the connections go through a pooler in transaction mode. Fails if the test could not be completed.
pub(super) async fn is_present(options: &PgConnectOptions) -> sqlx::Result<bool> {
    Ok(observe(options, false).await?.is_pooled())
}

/// Tests whether there is a connection pooler in front of the server, and whether prepared statements work through it.
/// Returns the doctor's finding, or `None` if the connection is direct.
pub(super) async fn examine(options: &PgConnectOptions) -> Option<Finding> {
    match observe(options, true).await {
        Err(error) => Some(Finding::warning(
            "pooler-unchecked",
            format!("the check for a pooler could not run, so prepared statements may not be safe: {error}"),
            "leave room for two connections beside the pool's own, which the check opens for a moment",
        )),
        Ok(seen) if !seen.is_pooled() => None,
        Ok(seen) if seen.has_failed => Some(Finding::warning(
            "pooler",
            "there is a pooler in transaction mode between this program and the server, and prepared statements have \
             failed a test through it: handlers may run each other's statements, which loses and duplicates messages",
            "set pgbouncer's `max_prepared_statements` (1.21 or later); or run unprepared, with `statement-cache-capacity=0` in the URL (sqlx 0.9.1 or later); or connect to the server directly",
        )),
        Ok(_) => Some(Finding::note(
            "pooler",
            "each transaction may get another session from a pooler; this pool's statements work through it",
            "use `SET LOCAL` and locks that end with their transaction; outside a transaction, avoid queries that are not kept prepared",
        )),
    }
}

/// Runs the transactions on two new connections. With `prepares`, each client runs a statement of its own in them.
async fn observe(options: &PgConnectOptions, prepares: bool) -> sqlx::Result<Observations> {
    let mut seen = Observations::default();
    let ended = timeout(LIMIT, Box::pin(take_turns(options, prepares, &mut seen))).await;
    let ended = ended.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
    // Ignore an error or a timeout of the test if its result is already certain: a pooler was found and, if prepared
    // statements are tested, one of them has failed.
    let is_settled = seen.is_pooled() && (seen.has_failed || !prepares);
    if !is_settled {
        ended?;
    }
    Ok(seen)
}

async fn take_turns(options: &PgConnectOptions, prepares: bool, seen: &mut Observations) -> sqlx::Result<()> {
    let connect = async || Ok::<_, sqlx::Error>((PgConnection::connect_with(options).await?, random_number()));
    let mut clients = [connect().await?, connect().await?];
    for client in TURNS {
        let (conn, number) = &mut clients[client];
        let session = scalar(conn, "BEGIN; SELECT pg_backend_pid()", &[]).await?;
        seen.sessions.insert((client, session));
        if prepares && !seen.has_failed {
            seen.has_failed = !returns_its_own_result(conn, *number).await?;
        }
        run(conn, "ROLLBACK".to_owned()).await?;
    }
    for (mut conn, _) in clients {
        // Close the prepared statement, which a pooler that does not track it would leave in the server's session.
        conn.clear_cached_statements().await.ok();
        conn.close().await.ok();
    }
    Ok(())
}

/// Runs a prepared statement, and returns whether it gave this client's `number`. Fails if the statement was
/// interrupted, since that says nothing about the pooler.
async fn returns_its_own_result(conn: &mut PgConnection, number: i64) -> sqlx::Result<bool> {
    let select = sqlx::query_scalar::<_, i64>(AssertSqlSafe(format!("SELECT {number}::int8")));
    match select.fetch_one(conn).await {
        Ok(result) => Ok(result == number),
        Err(error) => match codes::classify(&error) {
            ErrorClass::Disconnected | ErrorClass::StatementTimeout => Err(error),
            _ => Ok(false),
        },
    }
}
