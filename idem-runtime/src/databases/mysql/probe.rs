//! Looks for a transaction's session, and ends it, on MySQL and MariaDB, where every user may list its own sessions.

use std::time::Duration;

use sqlx::{MySql, MySqlConnection};

use crate::backend::probe::{Fate, Interruption, Probe, ProbeResult, Session, TransactionId};
use crate::backend::query::Query as _;
use crate::backend::script::Script;
use crate::databases::mysql::query::{constant, desynced};
use crate::databases::mysql::tx_state::{SERVER_NAME, SERVER_RUN, TxState};

impl Probe for MySql {
    const STATEMENT_COUNTER: Option<&str> =
        Some("SELECT CAST(CONNECTION_ID() AS SIGNED); SHOW SESSION STATUS LIKE 'Questions'");

    fn count_stuck_sessions(age: Duration) -> Option<Script> {
        Some(Script::committed(format!(
            "SELECT count(*) FROM information_schema.processlist WHERE user = SUBSTRING_INDEX(USER(), '@', 1) \
             AND command IN ('Query', 'Execute') AND id <> CONNECTION_ID() AND time >= {}",
            age.as_secs()
        )))
    }

    fn transaction_id(tx_state: &TxState) -> Option<TransactionId> {
        Some(tx_state.captured.as_ref()?.identity.as_ref()?.id.clone())
    }

    fn interruption(tx_state: &TxState) -> Option<Interruption> {
        tx_state.captured.as_ref()?.identity.clone().map(Interruption::Kill)
    }

    /// A session's id proves nothing by itself, because another server, or the same one after a restart, gives it to
    /// another client. So the server must have the same name, be in the same run, and have been up since the claim.
    async fn kill(conn: &mut MySqlConnection, session: &Session, age: Duration) -> sqlx::Result<bool> {
        let id = session.id.number;
        let server = constant(format!("{} {}", session.run, session.id.server).as_bytes());
        let is_same_server = format!("CAST(CONCAT_WS(' ', {SERVER_RUN}, {SERVER_NAME}) AS BINARY) = {server}");

        // Run this in a transaction, so that a proxy which splits reads from writes sends it to the primary.
        let select = Script::committed(format!(
            "SELECT {is_same_server}, \
               EXISTS (SELECT 1 FROM information_schema.processlist WHERE id = {id} AND command <> 'Sleep'); \
             SHOW GLOBAL STATUS LIKE 'Uptime'"
        ));
        let rows = Self::query(conn, select).await?.rows;
        let [found, uptime] = rows.as_slice() else {
            return Err(desynced());
        };
        let uptime: u64 = uptime.text(1)?.parse().map_err(|_| desynced())?;
        if found.number(0)? != 1 || uptime <= age.as_secs() {
            return Ok(false);
        }

        // An idle session ends when its connection is closed.
        if found.number(1)? == 1 {
            // Repeat the check in the statement, in case a proxy sends it elsewhere. It then only ends its own session.
            Self::query(
                conn,
                format!("KILL CONNECTION IF({is_same_server}, {id}, CONNECTION_ID())"),
            )
            .await?;
        }
        Ok(true)
    }

    /// Identifies the server, and finds out what became of `transaction`, which is given with its age. The transaction
    /// is identified by its session, so it counts as open while that session exists.
    async fn probe(
        conn: &mut MySqlConnection,
        transaction: Option<(&TransactionId, Duration)>,
    ) -> sqlx::Result<Option<ProbeResult>> {
        let session = transaction.map_or(0, |(id, _)| id.number);
        // Run the probe in a transaction, so that a proxy which splits reads from writes sends it to the primary.
        let select = Script::committed(format!(
            "SELECT {SERVER_NAME}, EXISTS (SELECT 1 FROM information_schema.processlist WHERE id = {session}); \
             SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', 'wsrep_cluster_size', 'wsrep_cluster_conf_id')"
        ));
        let rows = Self::query(conn, select).await?.rows;
        let (first, variables) = rows.split_first().ok_or_else(desynced)?;
        let status = |name: &str| -> u64 {
            let row = variables
                .iter()
                .find(|row| row.text(0).is_ok_and(|variable| variable == name));
            row.and_then(|row| row.text(1).ok()?.parse().ok()).unwrap_or_default()
        };
        let name = first.text(0)?;
        let is_cluster = status("wsrep_cluster_size") > 1;
        let fate = match transaction {
            None => Fate::Unknown,
            // The transaction is on another node of the cluster, whose sessions cannot be seen from here.
            Some((id, _)) if id.server != name && is_cluster => Fate::Unknown,
            // The server was replaced, or has restarted since the transaction began.
            Some((id, age)) if id.server != name || status("Uptime") + 1 < age.as_secs() => Fate::Orphaned,
            // The session is still in the process list.
            Some(_) if first.number(1)? == 1 => Fate::Open,
            Some(_) => Fate::Ended,
        };
        // Name a Galera cluster by the id of its membership, and not by the node. A load balancer may route each probe
        // to another node, which must not look like a failover.
        let server = if is_cluster {
            status("wsrep_cluster_conf_id").to_string()
        } else {
            name
        };
        Ok(Some(ProbeResult {
            server,
            fate,
            blocker: None,
        }))
    }
}
