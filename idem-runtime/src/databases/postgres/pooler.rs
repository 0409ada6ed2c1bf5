//! Finds a pooler in transaction mode, and tests whether prepared statements work through it.
//!
//! sqlx numbers each connection's statements from 1. A pooler that does not track them lets one client run another's
//! statement of the same name, without an error if their parameters fit.

use std::collections::HashSet;
use std::io;
use std::time::Duration;

use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool, Postgres};

use crate::backend::inspect::Pooler;
use crate::backend::transactions::random_number;
use crate::databases::postgres::query::{code, quote, run, scalar, scalars};
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes::{self, ErrorClass};
use crate::util::erased::erased;
use crate::util::finding::Finding;
use crate::util::sqlx_internals::{SQLX_STATEMENT, Sqlx, sleep, timeout};

/// The timeout for the whole test. It is generous, because a busy pooler queues each of the test's transactions.
const LIMIT: Duration = Duration::from_secs(15);

/// Which of two clients runs each transaction. With this order, a client either changes its session or gets the other
/// client's session, whether the pooler reuses the last session or assigns them round-robin.
const TURNS: [usize; 8] = [0, 1, 1, 0, 0, 0, 1, 0];

const IS_ROLE_AT_ITS_LIMIT: &str = "SELECT rolconnlimit BETWEEN 0 AND \
    (SELECT count(*) FROM pg_stat_activity WHERE usename = session_user) FROM pg_roles WHERE rolname = session_user";

/// What the test's two clients observed.
#[derive(Default)]
struct Observations {
    /// The pairs of client index and backend process id that occurred.
    sessions: HashSet<(usize, i32)>,
    /// Whether the question for the process id got no row, because a pooler answered it itself, as PgDog does.
    is_intercepted: bool,
    /// Whether a statement has failed, or has returned another's result.
    has_failed: bool,
}

impl Observations {
    /// Whether a pooler has answered, a client had several sessions, or a session had several clients.
    fn is_pooled(&self) -> bool {
        let (clients, sessions): (HashSet<_>, HashSet<_>) = self.sessions.iter().copied().unzip();
        self.is_intercepted || self.sessions.len() > clients.len().min(sessions.len())
    }
}

/// Returns whether the connections go through a pooler in transaction mode. Fails if the test could not be completed.
pub(super) async fn is_present(options: &PgConnectOptions) -> sqlx::Result<bool> {
    let clients = async {
        let first = Sqlx::<Postgres>::connect_with(options).await?;
        Ok(Some([first, Sqlx::<Postgres>::connect_with(options).await?]))
    };
    Ok(observe(clients, false).await?.is_pooled())
}

/// Tests whether there is a connection pooler in front of the server, and whether prepared statements work through it.
/// Returns `None` if the connection is direct.
pub(super) async fn examine(pool: &PgPool) -> Option<Pooler> {
    let size = pool.size();
    let seen = observe(clients(pool), true).await;
    if pool.size() < size {
        timeout(LIMIT, erased(wait_for_room(pool))).await.ok();
    }
    let intercepts = seen.as_ref().is_ok_and(|seen| seen.is_intercepted && !seen.has_failed);
    let finding = finding(seen)?;
    Some(Pooler { finding, intercepts })
}

fn finding(seen: sqlx::Result<Observations>) -> Option<Finding> {
    match seen {
        Err(error) => Some(Finding::warning(
            "pooler-unchecked",
            format!("the check for a pooler could not run, so prepared statements may not be safe: {error}"),
            "allow this program at least two connections, which the check needs for a moment",
        )),
        Ok(seen) if !seen.is_pooled() => None,
        Ok(seen) if seen.has_failed => Some(Finding::warning(
            "pooler",
            "this program connects through a pooler in transaction mode, and a test showed that prepared statements do \
             not work through it. Handlers may run each other's statements, which loses and duplicates messages",
            "set pgbouncer's `max_prepared_statements` (1.21 or later); or run unprepared, with `statement-cache-capacity=0` in the URL (sqlx 0.9.1 or later); or connect to the server directly",
        )),
        // This is only a note, because a plain delivery works.
        Ok(seen) if seen.is_intercepted => Some(Finding::note(
            "pooler",
            "this program connects through a pooler, such as PgDog, that intercepts queries which start with BEGIN and \
             does not pass them on. Only the plain attribute on a pool works through it: attempts are not counted, and \
             workers and services fail",
            "connect to the server directly, or through pgbouncer",
        )),
        Ok(_) => Some(Finding::note(
            "pooler",
            "this program connects through a pooler, so each transaction may get a different session. The pool's \
             statements work through it",
            "use `SET LOCAL`, and only take locks that end with their transaction. Outside a transaction, avoid \
             queries that are not kept prepared",
        )),
    }
}

/// Opens two connections for the test. If a limit leaves no room beside the pool, it takes them out of the pool, which
/// replaces them later. Returns `None` if that limit shows that there is no pooler.
async fn clients(pool: &PgPool) -> sqlx::Result<Option<[PgConnection; 2]>> {
    let options = pool.connect_options();
    let mut spare = pool.size();
    let mut clients = Vec::new();
    while clients.len() < 2 {
        let refusal = match Sqlx::<Postgres>::connect_with(&options).await {
            Ok(conn) => {
                clients.push(conn);
                continue;
            }
            Err(refusal @ sqlx::Error::Database(_)) => refusal,
            Err(error) => return Err(error),
        };

        // A pooler admits more clients than it has sessions. So if the role's own limit on the server has refused the
        // connection (too_many_connections), each of this pool's connections has a session of its own.
        if code(&refusal).as_deref() == Some("53300") && spare > 0 {
            let mut guard = ConnectionGuard::pooled(Sqlx::acquire(pool).await?, pool);
            if guard.run(|conn| scalar(conn, IS_ROLE_AT_ITS_LIMIT, &[])).await? {
                return Ok(None);
            }
            guard.return_to_pool().await;
        }

        // Take nothing out of the pool unless that is enough.
        if clients.len() + (spare as usize) < 2 {
            return Err(refusal);
        }
        spare -= 1;
        clients.push(Sqlx::acquire(pool).await?.detach());
    }
    Ok(clients.try_into().ok())
}

/// Waits until the pool can replace a connection that the test has taken. A server that is at its limit may see the new
/// connection before it sees that the old one has closed, and would then refuse the pool's next user.
async fn wait_for_room(pool: &PgPool) {
    while let Err(sqlx::Error::Database(_)) = Sqlx::acquire(pool).await {
        sleep(Duration::from_millis(20)).await;
    }
}

/// Runs the transactions on two connections, and closes them. With `prepares`, each client runs a statement of its own
/// in them.
async fn observe(
    clients: impl Future<Output = sqlx::Result<Option<[PgConnection; 2]>>>,
    prepares: bool,
) -> sqlx::Result<Observations> {
    let mut seen = Observations::default();
    let test = async {
        match clients.await? {
            Some(clients) => erased(take_turns(clients, prepares, &mut seen)).await,
            None => Ok(()),
        }
    };
    let ended = timeout(LIMIT, Box::pin(test)).await;
    let ended = ended.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
    // Ignore an error or a timeout of the test if its result is already certain: a pooler was found and, if prepared
    // statements are tested, one of them has failed.
    let is_settled = seen.is_pooled() && (seen.has_failed || !prepares);
    if !is_settled {
        ended?;
    }
    Ok(seen)
}

async fn take_turns(mut clients: [PgConnection; 2], prepares: bool, seen: &mut Observations) -> sqlx::Result<()> {
    let numbers = [random_number(), random_number()];
    for client in TURNS {
        let conn = &mut clients[client];
        let session = scalars(conn, "BEGIN; SELECT pg_backend_pid()", &[]).await?.pop();
        seen.is_intercepted |= session.is_none();
        seen.sessions.extend(session.map(|session| (client, session)));
        if prepares && !seen.has_failed {
            seen.has_failed = finds_statement(conn, numbers[1 - client]).await?
                || !returns_its_own_result(conn, numbers[client]).await?;
        }
        run(conn, "COMMIT".to_owned()).await?;
    }
    for mut conn in clients {
        // Close the prepared statement, which a pooler that does not track it would leave in the server's session.
        conn.clear_cached_statements().await.ok();
        Sqlx::<Postgres>::close(conn).await.ok();
    }
    Ok(())
}

/// Returns whether the session has the other client's statement under sqlx's own name. A pooler that tracks statements
/// renames them. Without this check, two clients whose names happen to differ would pass the test.
async fn finds_statement(conn: &mut PgConnection, number: i64) -> sqlx::Result<bool> {
    let select = "SELECT EXISTS (SELECT FROM pg_prepared_statements WHERE statement = $1 AND starts_with(name, $2))";
    scalar(conn, select, &[quote(&statement(number)), quote(SQLX_STATEMENT)]).await
}

fn statement(number: i64) -> String {
    format!("SELECT {number}::int8")
}

/// Runs a prepared statement, and returns whether it gave this client's `number`. Fails if the statement was
/// interrupted, since that says nothing about the pooler.
async fn returns_its_own_result(conn: &mut PgConnection, number: i64) -> sqlx::Result<bool> {
    let select = sqlx::query_scalar::<_, i64>(AssertSqlSafe(statement(number)));
    match select.fetch_one(conn).await {
        Ok(result) => Ok(result == number),
        Err(error) => match codes::classify(&error) {
            ErrorClass::Disconnected | ErrorClass::StatementTimeout => Err(error),
            _ => Ok(false),
        },
    }
}
