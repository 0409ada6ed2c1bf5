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
use crate::postgres::query::{Packet, Template, check, code, desynced, is_disagreement, quote};
use crate::postgres::tx_state::{SEAL, TxState};
use crate::postgres::wait;
use crate::sqlx_internals::timeout;

/// Follows BEGIN. It is the lock that the claim would otherwise wait for before it can set any bound.
pub(crate) const LOCK: &str = "LOCK processed_messages IN ROW EXCLUSIVE MODE NOWAIT";

/// Bounds the rare waits that neither the lock nor the claim does, such as for an index that is being moved. The
/// connection is then given up.
const DEADLINE: Duration = Duration::from_secs(10);

/// The seal under a name of its own, since a worker expects that a connection from the pool has none of its statements.
static POOLED_SEAL: LazyLock<Template> = LazyLock::new(|| Template::new(format!("{} /* on a pool */", SEAL.sql)));

static POOLED_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template(&has_seal()));

/// A worker keeps its own list of what it has prepared.
static WORKERS_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template("false"));

/// Selects the nonce and a [`Report`]. The server's time grows with each column and each function, so the report is one
/// text, and the client judges it.
fn claim_template(has_seal: &str) -> Template {
    Template::new(format!(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT $2::text, $3::text, clock_timestamp() \
           WHERE set_config('lock_timeout', \
             CASE WHEN set_config('idem.waits', current_setting('lock_timeout'), true) IS NOT NULL THEN '20ms' END, true) IS NOT NULL \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT $1::int8, concat_ws(E'\\n', count(*), coalesce(txid_current_if_assigned(), '0'), \
           getdatabaseencoding(), current_setting('client_encoding'), {has_seal}, \
           current_setting('session_authorization'), current_setting('role'), current_setting('search_path'), \
           concat(set_config('lock_timeout', current_setting('idem.waits'), true), {probes})) FROM claimed",
        probes = wait::PROBES,
    ))
}

/// An expression of the claim: whether it is fresh, and this session has prepared [`POOLED_SEAL`].
///
/// Listing the prepared statements is slow, so the setting `idem.seal` remembers that the seal was found. DEALLOCATE ALL
/// leaves that setting behind. But it also removes the claim, so the setting counts only for a claim that was parsed at the
/// same time, which the constant `'now'` keeps:
/// <https://www.postgresql.org/docs/current/functions-datetime.html#FUNCTIONS-DATETIME-CURRENT>
///
/// A transaction stays in one session, so all of this also holds behind a pooler.
fn has_seal() -> String {
    let name = POOLED_SEAL.name();
    let found = format!("concat('{name} ', 'now'::timestamptz)");
    format!(
        "CASE WHEN count(*) = 0 THEN false WHEN current_setting('idem.seal', true) = {found} THEN true \
         ELSE (SELECT set_config('idem.seal', {found}, false) FROM pg_catalog.pg_prepared_statements WHERE name = '{name}') \
           IS NOT NULL END"
    )
}

/// What the claim says about itself and its session.
struct Report<'r> {
    is_fresh: bool,
    xid: Option<i64>,
    has_seal: bool,
    /// The user, the role and the `search_path`.
    session: [&'r str; 3],
}

impl<'r> Report<'r> {
    /// `None` for what only the full checks can handle or explain: an encoding that may change keys, a line break in a name,
    /// or a claim that Citus has written on another node.
    fn read(row: &'r PgRow) -> Option<Self> {
        let lines: Vec<&str> = row.try_get::<&str, _>(1).ok()?.split('\n').collect();
        let [count, xid, "UTF8" | "SQL_ASCII", "UTF8", seal, user, role, path, _] = lines[..] else {
            return None;
        };
        let (is_fresh, xid) = (count == "1", Some(xid.parse().ok()?).filter(|xid| *xid != 0));
        (xid.is_some() || !is_fresh).then_some(Self {
            is_fresh,
            xid,
            has_seal: seal == "t",
            session: [user, role, path],
        })
    }
}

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

/// Makes the delivery's first claim, and returns whether it is fresh. Returns `None` if it has no shortcut, or after an
/// objection; the connection is then as the full checks expect it.
pub(crate) async fn claim(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<bool>> {
    let Some((shortcut, isolation)) = tx_state.shortcut.take() else {
        return Ok(None);
    };
    let nonce = next_nonce();
    let claiming = async {
        if let Some(pipelined) = &tx_state.pipelined {
            return begin_and_claim(conn, pipelined, nonce, consumer, key).await;
        }
        let claim = sqlx::query(POOLED_CLAIM.sql.as_str()).bind(nonce).bind(consumer);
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
    check(&row, nonce)?;
    let Some(report) = Report::read(&row) else {
        return start_again(conn, tx_state, isolation).await.map(|()| None);
    };
    tx_state.set_alone(nonce, report.xid, report.session);
    if tx_state.pipelined.is_none() && !tx_state.holds_nothing() && conn.cached_statements_size() > 0 {
        tx_state.sealing = Some((shortcut, report.has_seal));
    }
    Ok(Some(report.is_fresh))
}

/// Adds the seal to a packet on a pooled connection, after preparing it if the session lacks it.
pub(crate) fn seal(packet: &mut Packet<'_>, has_seal: bool, constants: &[String]) {
    let (name, sql) = (POOLED_SEAL.name(), &POOLED_SEAL.sql);
    if !has_seal {
        packet.push(format_args!("PREPARE {name} AS {sql}"));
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
    packet.execute(&WORKERS_CLAIM, &constants);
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
