//! The cheap checks of a plain delivery without `in_flight`, which send no statement that the server has to plan.
//!
//! The full checks bound the claim's waits with a statement in front of it. Here, BEGIN locks the table without waiting,
//! and the claim allows itself only a short wait for its row. If the server objects to either, the delivery starts
//! again with the full checks. The claim also reports whether this session has prepared the seal.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _};

use crate::backend::options::{InFlight, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::{PipelinedBegin, Transactions as _, Wait, next_nonce};
use crate::postgres::query::{Packet, Template, code, desynced, is_disagreement, query, quote};
use crate::postgres::tx_state::{COLUMNS, KEEPS_KEYS, SEAL, SESSION_COLUMNS, TxState};
use crate::postgres::wait;
use crate::sqlx_internals::timeout;

/// Follows BEGIN. It is the lock that the claim would otherwise wait for before it can set any bound.
pub(crate) const LOCK: &str = "LOCK processed_messages IN ROW EXCLUSIVE MODE NOWAIT";

/// Bounds the rare waits that neither the lock nor the claim does, such as for an index that is being moved. The
/// connection is then given up.
const DEADLINE: Duration = Duration::from_secs(10);

/// The seal under a name of its own, since a worker expects that a connection from the pool has none of its statements.
static POOLED_SEAL: LazyLock<Template> = LazyLock::new(|| Template::new(format!("{} /* on a pool */", SEAL.sql)));

/// Listing the prepared statements is slow, so the setting `idem.seal` remembers that the seal is among them. A transaction
/// stays in one session, so that also holds behind a pooler.
static CLAIM: LazyLock<Template> = LazyLock::new(|| {
    Template::new(format!(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT $2::text, $3::text, clock_timestamp() \
           WHERE {KEEPS_KEYS} AND set_config('lock_timeout', \
             CASE WHEN set_config('idem.waits', current_setting('lock_timeout'), true) IS NOT NULL THEN '20ms' END, true) IS NOT NULL \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT {SESSION_COLUMNS}, '', set_config('lock_timeout', current_setting('idem.waits'), true) || {probes}, count(*), \
           current_setting('idem.seal', true) IS NOT DISTINCT FROM '{seal}' FROM claimed",
        probes = wait::PROBES,
        seal = POOLED_SEAL.name(),
    ))
});

/// Whether the full checks have to decide after this error. Remembers an objection that will not go away.
pub(crate) fn objects(shortcut: &Shortcut, error: &sqlx::Error) -> bool {
    match code(error).as_deref() {
        // A lock, a missing table, a standby.
        Some("55P03" | "42P01" | "25006") => true,
        // Grants on columns only, or a table or an engine without LOCK.
        Some("42501" | "42809" | "42601" | "0A000") => {
            shortcut.refuse();
            true
        }
        _ => false,
    }
}

/// Makes the delivery's first claim. Returns `None` if it has no shortcut, or after an objection; the connection is then
/// as the full checks expect it.
pub(crate) async fn claim(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<PgRow>> {
    let Some((shortcut, isolation)) = tx_state.shortcut.take() else {
        return Ok(None);
    };
    // DEALLOCATE ALL leaves the setting behind, but a program that sends it has to empty sqlx's cache, too.
    let (nonce, may_be_reset) = (next_nonce(), conn.cached_statements_size() == 0);
    let claiming = async {
        if let Some(pipelined) = &tx_state.pipelined {
            return begin_and_claim(conn, pipelined, nonce, consumer, key).await;
        }
        let claim = sqlx::query(CLAIM.sql.as_str()).bind(nonce).bind(consumer);
        claim.bind(key).fetch_optional(&mut *conn).await
    };
    let Ok(claimed) = timeout(DEADLINE, claiming).await else {
        shortcut.refuse();
        return Err(io::Error::new(io::ErrorKind::TimedOut, "the claim has had no answer for ten seconds").into());
    };
    let row = match claimed {
        // A worker that has met a pooler has stopped preparing, and can go on.
        Err(error) if objects(&shortcut, &error) || tx_state.pipelined.is_some() && is_disagreement(&error) => {
            return start_again(conn, tx_state, isolation).await.map(|()| None);
        }
        claimed => claimed?.ok_or_else(desynced)?,
    };
    tx_state.set(&row, nonce)?;
    if tx_state.pipelined.is_none() && !tx_state.holds_nothing() && conn.cached_statements_size() > 0 {
        let is_remembered: bool = row.try_get(COLUMNS + 1).map_err(|_| desynced())?;
        let has_seal = is_remembered && !may_be_reset || Box::pin(look_for_seal(conn)).await?;
        tx_state.sealing = Some((shortcut, has_seal));
    }
    Ok(Some(row))
}

/// Whether the session has prepared the seal. If so, the session remembers that from this transaction's commit on.
async fn look_for_seal(conn: &mut PgConnection) -> sqlx::Result<bool> {
    let (nonce, name) = (next_nonce(), POOLED_SEAL.name());
    let text = format!(
        "SELECT {nonce}::pg_catalog.int8; \
         SELECT set_config('idem.seal', name, false) FROM pg_catalog.pg_prepared_statements WHERE name = '{name}'"
    );
    Ok(query(conn, text).await.whole(nonce)?.rows.len() > 1)
}

/// Adds the seal to a packet on a pooled connection, after preparing it if the session lacks it.
pub(crate) fn seal(packet: &mut Packet<'_>, has_seal: bool, constants: &[String]) {
    let (name, sql) = (POOLED_SEAL.name(), &POOLED_SEAL.sql);
    if !has_seal {
        packet.push(format_args!("PREPARE {name} AS {sql}"));
        packet.push(format_args!("SET idem.seal = '{name}'"));
    }
    packet.push(format_args!("EXECUTE {name}({})", constants.join(", ")));
}

async fn begin_and_claim(
    conn: &mut PgConnection,
    pipelined: &PipelinedBegin,
    nonce: i64,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<PgRow>> {
    let mut packet = Packet::new(&pipelined.prepared);
    packet.push(pipelined.begin.as_str());
    packet.push(LOCK);
    // A server that has the claim has the seal too, so a pooler is noticed before the body runs.
    packet.prepare(&SEAL);
    let constants = [format!("'{nonce}'"), quote(consumer), quote(key)];
    packet.execute(&CLAIM, &constants);
    let result = packet.send(conn).await;
    result.error.map_or(Ok(result.rows.into_iter().next()), Err)
}

/// On a pipelined connection, the next claim begins the transaction. AND CHAIN would not do: after an error, it forgets
/// the isolation level.
async fn start_again(conn: &mut PgConnection, tx_state: &TxState, isolation: Option<Isolation>) -> sqlx::Result<()> {
    if tx_state.pipelined.is_some() {
        return Postgres::run(conn, "ROLLBACK").await;
    }
    let (in_flight, claims) = (InFlight::Wait, 1);
    let begin = Postgres::begin_with(isolation, Wait { in_flight, claims });
    Postgres::run(conn, AssertSqlSafe(format!("ROLLBACK; {}", begin.as_str()))).await
}
