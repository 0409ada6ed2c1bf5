//! Keeps an aborted transaction aborted, and ends sessions that are beyond repair.
//!
//! After a SAVEPOINT has failed in an aborted transaction, sqlx queues a ROLLBACK TO or a ROLLBACK of the outer level.
//! Without the repair in this module, the caller's next write would then run outside any transaction, or in one that is
//! no longer aborted although it has lost work.

use std::time::Duration;

use sqlx::{PgConnection, Postgres, SqlSafeStr as _};

use crate::databases::postgres::query::desynced;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::detached::{LeakOnDrop, start};
use crate::util::sqlx_internals::{Sqlx, nesting, sleep};

/// Aborts the transaction by dividing by zero.
const ABORT: &str = "SELECT 1 OPERATOR(pg_catalog./) 0";

/// Leaves the transaction aborted, with sqlx's transaction depth at `outer`. If the round trips that this takes fail or
/// are dropped half-way, the session is ended instead.
pub(crate) async fn restore(conn: &mut PgConnection, outer: usize) {
    let mut repair = Repair { conn, is_done: false };
    repair.is_done = abort_again(repair.conn, outer).await.is_ok();
}

/// Ends the session when it is dropped, unless the repair completed.
struct Repair<'c> {
    conn: &'c mut PgConnection,
    is_done: bool,
}

impl Drop for Repair<'_> {
    fn drop(&mut self) {
        if !self.is_done {
            end_session(self.conn);
        }
    }
}

/// Brings sqlx's depth back to `outer`, and aborts the transaction there.
async fn abort_again(conn: &mut PgConnection, outer: usize) -> sqlx::Result<()> {
    // Fail, which makes the caller end the session, if sqlx has rolled back more than one level. Only the innermost
    // level was aborted, so the levels outside it held work that could still have been committed.
    if nesting::depth::<Postgres>(conn) + 1 < outer {
        return Err(desynced());
    }
    // Drain the errors of queued statements first, since each would keep the next statement from being sent.
    while let Err(error) = Sqlx::<Postgres>::ping(conn).await {
        if error.as_database_error().is_none() {
            return Err(error);
        }
    }

    // Close the levels above `outer`, or reopen the one that sqlx has rolled back.
    nesting::rollback_to::<Postgres>(conn, outer).await?;
    if nesting::depth::<Postgres>(conn) < outer {
        nesting::begin::<Postgres>(conn, None).await?;
    }

    // `ABORT` divides by zero, so it has to fail: with that error, or because the transaction is already aborted.
    match sqlx::raw_sql(ABORT).execute(conn).await {
        Err(error)
            if matches!(
                codes::classify(&error),
                ErrorClass::DivisionByZero | ErrorClass::Aborted
            ) =>
        {
            Ok(())
        }
        Err(error) => Err(error),
        Ok(_) => Err(desynced()),
    }
}

/// Makes the server close the connection, and waits for that. If the future is dropped half-way, or the server keeps
/// answering, [`end_session`] keeps the connection from passing for a healthy one.
///
/// Uses a timeout that every user may set, unlike `pg_terminate_backend`, which may need a privilege:
/// <https://www.postgresql.org/docs/current/runtime-config-client.html#GUC-IDLE-IN-TRANSACTION-SESSION-TIMEOUT>
pub(crate) async fn disconnect(conn: &mut PgConnection) {
    const END: &str = "ROLLBACK; BEGIN; SET LOCAL idle_in_transaction_session_timeout = 1";
    const TRIES: u32 = 100;
    let mut repair = Repair { conn, is_done: false };
    for _ in 0..TRIES {
        let result = sqlx::raw_sql(END).execute(&mut *repair.conn).await;
        // Stop once an error shows that the server has closed the connection. A protocol error does not show that: it
        // only means that an earlier result was left unread.
        let is_closed =
            |error| !matches!(error, sqlx::Error::Protocol(_)) && codes::classify(&error) == ErrorClass::Disconnected;
        if result.is_err_and(is_closed) {
            repair.is_done = true;
            return;
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Makes the server close the connection before it runs any later statement. Does not wait, so a drop can call it.
pub(crate) fn end_session(conn: &mut PgConnection) {
    // Reset the role first: the session's user may terminate the session, but a role that the body set may not.
    const END: &str = "ROLLBACK; BEGIN; SET LOCAL ROLE NONE; \
        SELECT pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid())";
    while nesting::depth::<Postgres>(conn) > 0 {
        nesting::start_rollback::<Postgres>(conn);
    }
    // Send the statements through `begin`, because it is the only call of sqlx that queues a statement behind
    // unanswered ones.
    let end = nesting::begin::<Postgres>(conn, Some(END.into_sql_str()));
    start(LeakOnDrop::new(Box::pin(end)));
}
