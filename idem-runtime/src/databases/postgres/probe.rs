//! Looks for a transaction on PostgreSQL by its id, which also works through a pooler.

use std::time::Duration;

use sqlx::{PgConnection, Postgres};

use crate::backend::probe::{Blocker, Fate, Interruption, Probe, ProbeResult, TransactionId};
use crate::backend::script::Script;
use crate::databases::postgres::query::{code, quote, rows, scalar};
use crate::databases::postgres::tx_state::TxState;

/// Identifies the server by its start time. It selects null on a standby, which does not know the primary's open
/// transactions.
const SERVER: &str =
    "SELECT CASE WHEN NOT pg_is_in_recovery() THEN date_part('epoch', pg_postmaster_start_time())::text END";

impl Probe for Postgres {
    // Each transaction of a session holds a lock, and gets the next number of that session:
    // <https://www.postgresql.org/docs/current/transaction-id.html>
    const STATEMENT_COUNTER: Option<&str> = Some(
        "SELECT pid::int8, split_part(virtualtransaction, '/', 2) FROM pg_catalog.pg_locks \
         WHERE pid = pg_backend_pid() LIMIT 1",
    );

    // An idle session also runs a transaction when it catches up with other sessions' changes to the catalog.
    const COUNTER_STEP: Option<i64> = Some(1);

    // `bound::alone` adds the comment. A COMMIT that waits for a standby has another `wait_event`. A session that has taken a role
    // can neither see nor cancel its login's statements, so this query and the next leave that role.
    const CANCEL_LOCK_WAITS: Option<&str> = Some(
        "SET LOCAL ROLE NONE; \
         SELECT pg_cancel_backend(pid) FROM pg_catalog.pg_stat_activity WHERE usename = session_user AND datname = current_database() \
         AND starts_with(query, '/* idem: waits 10s */') AND wait_event = 'relation' AND query_start <= now() - interval '10s'",
    );

    fn count_stuck_sessions(age: Duration) -> Option<Script> {
        Some(Script::from(format!(
            "SET LOCAL ROLE NONE; \
             SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE usename = session_user AND state = 'active' \
             AND (backend_xid IS NOT NULL OR wait_event_type = 'Lock') AND query_start <= now() - interval '{} ms'",
            age.as_millis()
        )))
    }

    fn transaction_id(tx_state: &TxState) -> Option<TransactionId> {
        Some(TransactionId {
            number: tx_state.xid()?.unsigned_abs(),
            server: String::new(),
        })
    }

    fn interruption(tx_state: &TxState) -> Option<Interruption> {
        tx_state.is_client_watched.then_some(Interruption::Close)
    }

    async fn probe(
        conn: &mut PgConnection,
        transaction: Option<(&TransactionId, Duration)>,
    ) -> sqlx::Result<Option<ProbeResult>> {
        let Some(server) = scalar::<Option<String>>(conn, SERVER, &[]).await? else {
            return Ok(None);
        };
        let fate = match transaction {
            Some((id, _)) => fate(conn, id).await?,
            None => Fate::Unknown,
        };
        // The blocker only explains a wait, so a failure to find it must not hide the transaction's fate.
        let blocker = match transaction {
            Some((id, _)) if fate == Fate::Open => blocker(conn, id).await.unwrap_or_default(),
            _ => None,
        };
        Ok(Some(ProbeResult { server, fate, blocker }))
    }
}

/// Finds the session at the head of the queue in which this transaction waits for a lock. Several calls that want one row
/// wait for one another, so the session that blocks this one directly may only be waiting too.
async fn blocker(conn: &mut PgConnection, id: &TransactionId) -> sqlx::Result<Option<Blocker>> {
    // A session's state and its wait are null for a role that may not see them. That includes the pool's own sessions, if
    // they have taken another role than their login's.
    let select = "WITH RECURSIVE blockers(pid) AS (\
          SELECT unnest(pg_blocking_pids(pid)) FROM pg_catalog.pg_stat_activity \
          WHERE backend_xid::text = $1 AND (wait_event_type = 'Lock' OR state IS NULL) \
          UNION SELECT unnest(pg_blocking_pids(pid)) FROM blockers) \
        SELECT pid, coalesce(application_name, ''), state, date_part('epoch', now() - xact_start)::int8 \
        FROM blockers JOIN pg_catalog.pg_stat_activity USING (pid) \
        WHERE pg_blocking_pids(pid) = '{}' ORDER BY xact_start LIMIT 1";
    // `backend_xid` has only the lower 32 bits of the id.
    let xid = id.number & u64::from(u32::MAX);
    let mut found =
        rows::<(i32, String, Option<String>, Option<i64>)>(conn, select, &[quote(&xid.to_string())]).await?;
    Ok(found.pop().map(|(pid, application, state, seconds)| Blocker {
        pid,
        application,
        state,
        age: seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs())),
    }))
}

async fn fate(conn: &mut PgConnection, id: &TransactionId) -> sqlx::Result<Fate> {
    let select = "SELECT CASE WHEN pg_is_in_recovery() THEN 'in progress' ELSE coalesce(txid_status($1), '') END";
    match scalar::<String>(conn, select, &[id.number.to_string()]).await {
        Ok(status) if status == "in progress" => Ok(Fate::Open),
        Ok(status) if status == "committed" => Ok(Fate::Committed),
        Ok(_) => Ok(Fate::Ended),
        // The code invalid_parameter_value means that this server has not given out the id yet, so the transaction
        // began on a server that has since been replaced.
        Err(error) if code(&error).as_deref() == Some("22023") => Ok(Fate::Orphaned),
        Err(error) => Err(error),
    }
}
