//! The *shortcut*: a cheaper way to claim and to check the transaction, for a delivery with one key and no `in_flight`.
//! On a pool or a worker, it sends no statement that the server has to plan.
//!
//! The ordinary way, the *full checks*, sends an extra statement that sets timeouts for the claim. With the shortcut,
//! BEGIN instead locks the table without waiting, and the claim itself sets a short timeout for its row. If either
//! fails, the delivery starts again with the full checks. The claim also reports the session's settings, which the seal
//! (the check before COMMIT) has to restore.
//!
//! A worker asks for that report only until one of its deliveries has committed. From then on it [knows the session's
//! settings](KnownSession), and claims with a [plain INSERT](bare_claim).

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _};

use crate::backend::options::{InFlight, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::kept_sessions::PipelinedBegin;
use crate::backend::transactions::{Transactions as _, Wait, next_nonce};
use crate::databases::postgres::bare_claim::{self, BareClaim};
use crate::databases::postgres::kept_session::{KeptSession, KnownSession};
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::{Template, code, desynced, fetch_own, is_disagreement, quote};
use crate::databases::postgres::seal::{SEAL, Settings};
use crate::databases::postgres::tx_state::{Sealing, TxState};
use crate::databases::postgres::wait::{Keepalives, PROBES, WATCH_CLIENT};
use crate::util::erased::erased;
use crate::util::sqlx_internals::timeout;

/// Is sent right after BEGIN, and fails instead of waiting. The claim would otherwise wait for this table lock before
/// it can set any timeout.
const LOCK: &str = "LOCK processed_messages IN ROW EXCLUSIVE MODE NOWAIT";

/// A client-side timeout for the rare waits that neither NOWAIT nor the claim's lock timeout covers, such as for an
/// index that is being moved. The connection is given up when it expires.
const DEADLINE: Duration = Duration::from_secs(10);

/// How long a claim first waits for a lock. The server logs an error when that expires, so most rivals should end sooner.
const FIRST_WAIT_MS: u32 = 250;

/// A condition that saves the session's lock timeout, and lowers it to [`FIRST_WAIT_MS`].
static LIMIT_WAIT: LazyLock<String> = LazyLock::new(|| {
    format!(
        "CASE WHEN nullif(set_config('idem.waits', current_setting('lock_timeout'), true), '0')::interval < '{FIRST_WAIT_MS}ms'
    THEN true ELSE set_config('lock_timeout', '{FIRST_WAIT_MS}ms', true) IS NOT NULL END"
    )
});

static POOLED_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template(&LIMIT_WAIT, ""));
static HELD_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template("true", ""));

/// The claim that a worker sends until it knows its session. Its second column is for [`ClaimReport::examined_session`].
static EXAMINING_CLAIM: LazyLock<Template> = LazyLock::new(|| {
    let session = "concat_ws(' ', pg_backend_pid(), current_setting('tcp_keepalives_idle'), \
        current_setting('tcp_keepalives_interval'), current_setting('idem.waits')), ";
    claim_template(&LIMIT_WAIT, session)
});

/// Builds a claim that selects the nonce, `more_columns` and a [`ClaimReport`]. Each column and each function costs the
/// server time, so the report is a single text that the client parses and checks.
fn claim_template(limit: &str, more_columns: &str) -> Template {
    Template::new(format!(
        "WITH claimed AS (
  INSERT INTO processed_messages (consumer, message_id, processed_at)
  SELECT $2::text, $3::text, clock_timestamp()
  WHERE {limit}
  ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1)
SELECT $1::int8, {more_columns}concat_ws(E'\\n', count(*), coalesce(txid_current_if_assigned(), '0'),
  getdatabaseencoding(), current_setting('client_encoding'),
  current_setting('session_authorization'), current_setting('role'), current_setting('search_path'),
  {WATCH_CLIENT},
  concat(set_config('lock_timeout', current_setting('idem.waits'), true), {PROBES}))
FROM claimed"
    ))
}

/// What the claim's result says about the claim and its session.
struct ClaimReport {
    is_fresh: bool,
    xid: Option<i64>,
    is_client_watched: bool,
    settings: Arc<Settings>,
}

impl ClaimReport {
    /// Parses what the claim reports about itself and its session: one text, with a value on each line. Returns `None`
    /// in the cases that only the full checks can handle or explain: an encoding that may change keys, a line break in
    /// a name, or a claim that Citus wrote on another node.
    fn read(row: &PgRow) -> Option<Self> {
        let lines: Vec<&str> = row.try_get::<&str, _>(row.len() - 1).ok()?.split('\n').collect();

        // The two literals are the encodings of the database and of the client.
        let [count, xid, "UTF8" | "SQL_ASCII", "UTF8", user, role, path, watched, _] = lines[..] else {
            return None;
        };
        let is_fresh = count == "1";
        let xid = Some(xid.parse::<i64>().ok()?).filter(|xid| *xid != 0);
        // If the claim was inserted but the transaction has no id, Citus wrote the row on another node. Return `None`,
        // so that the ordinary claim runs and reports that.
        if is_fresh && xid.is_none() {
            return None;
        }
        Some(Self {
            is_fresh,
            xid,
            is_client_watched: watched == "t",
            settings: Arc::new(Settings {
                user: user.to_owned(),
                role: role.to_owned(),
                search_path: path.to_owned(),
            }),
        })
    }

    /// Returns what [`EXAMINING_CLAIM`] has found out about its session.
    fn examined_session(&self, row: &PgRow) -> Option<KnownSession> {
        let fields: Vec<&str> = row.try_get::<&str, _>(1).ok()?.split(' ').collect();
        let [pid, idle, interval, lock_timeout] = fields[..] else {
            return None;
        };
        // The server shows a timeout under a second in milliseconds.
        let own_wait_ms = lock_timeout.strip_suffix("ms").and_then(|digits| digits.parse().ok());
        Some(KnownSession {
            pid: pid.parse().ok()?,
            keepalives: Keepalives {
                idle: idle.parse().ok()?,
                interval: interval.parse().ok()?,
            },
            first_wait_ms: FIRST_WAIT_MS.min(own_wait_ms.unwrap_or(u32::MAX)),
            restore_lock_timeout: format!("SET LOCAL lock_timeout = {}", quote(lock_timeout)),
            can_watch_client: self.is_client_watched,
            seal: self.settings.seal(),
            settings: Arc::clone(&self.settings),
        })
    }
}

/// Returns `begin` and what has to follow it, so that the claim's waits are bounded.
pub(crate) fn bounded_begin(shortcut: &Shortcut, begin: &str) -> String {
    if shortcut.is_held() {
        // This costs a small plan, but covers every lock. The library could not close such a connection at a `DEADLINE`.
        return format!("{begin}; SELECT {}", *LIMIT_WAIT);
    }
    format!("{begin}; {LOCK}")
}

/// Returns whether the delivery should start again with the ordinary claim after the cheaper one (the shortcut) failed
/// with this error. If the cause is permanent, it also makes the pool avoid the shortcut for a while.
pub(crate) fn objects(shortcut: &Shortcut, error: &sqlx::Error) -> bool {
    match code(error).as_deref() {
        // Temporary causes: a lock is held, the table is missing, or the server is a standby.
        Some("55P03" | "42P01" | "25006") => true,
        // Permanent causes: the user has grants on columns only, or the table or the engine does not support LOCK or a
        // function. Held connections may lead to different servers, so one of them does not speak for the others.
        Some("42501" | "42809" | "42601" | "42883" | "0A000") => {
            if !shortcut.is_held() {
                shortcut.refuse();
            }
            true
        }
        _ => false,
    }
}

/// Makes the delivery's first claim in the cheaper way that this module implements, and returns whether the claim is
/// newly inserted. Returns `None` if the delivery may not use this shortcut, or if the server rejected it. The
/// connection is then ready for the ordinary claim.
pub(crate) async fn claim(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<bool>> {
    // The connection's previous delivery has already inserted this claim, in the round trip of its COMMIT.
    if let Some(chained) = tx_state.chained.take() {
        let is_own = chained.consumer == consumer && chained.key == key;
        return if is_own { Ok(Some(true)) } else { Err(desynced()) };
    }

    let Some((shortcut, isolation)) = tx_state.shortcut.take() else {
        return Ok(None);
    };

    // A worker's connection (`pipelined`) remembers its session's settings after its first commit. If they are known, a
    // plain INSERT is enough. Otherwise the claim also has to report them.
    let is_pipelined = tx_state.pipelined.is_some();
    let known = tx_state
        .pipelined
        .as_ref()
        .and_then(|pipelined| pipelined.session.known());
    let claiming = async {
        match known {
            Some(known) => claim_in_known_session(conn, tx_state, known, consumer, key).await,
            None => claim_with_report(conn, tx_state, &shortcut, consumer, key).await,
        }
    };
    // Box the future, so that a delivery whose claim was chained does not pay for its size.
    let claimed = if shortcut.is_held() {
        erased(claiming).await
    } else if let Ok(claimed) = erased(timeout(DEADLINE, claiming)).await {
        claimed
    } else {
        // The claim met a wait that its lock timeout does not cover. Make the pool avoid the shortcut for a while.
        shortcut.refuse();
        return Err(io::Error::new(io::ErrorKind::TimedOut, "the claim has had no answer for ten seconds").into());
    };

    match claimed {
        Ok(Some(is_fresh)) => return Ok(Some(is_fresh)),
        Ok(None) => {}
        // Fall back to the ordinary claim if the server rejected the shortcut, or if a worker's prepared statements are
        // missing. In the second case, the worker is behind a pooler, and has just stopped preparing statements.
        Err(error) if objects(&shortcut, &error) || is_pipelined && is_disagreement(&error) => {}
        Err(error) => return Err(error),
    }

    // Roll back, and prepare a new transaction for the ordinary claim.
    start_again(conn, tx_state, isolation).await?;
    Ok(None)
}

/// Sends BEGIN and a plain INSERT of the claim, on a worker's connection whose session settings are known. Returns
/// whether the claim is newly inserted, or `None` if the delivery has to start again with the ordinary claim.
async fn claim_in_known_session(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    known: Arc<KnownSession>,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<bool>> {
    let Some(pipelined) = &tx_state.pipelined else {
        return Ok(None);
    };
    let mut packet = Packet::new(Some(&pipelined.session));
    let wait_ms = known.first_wait_ms;
    let claim = BareClaim::add(&mut packet, pipelined.clone(), known, wait_ms, consumer, key);
    let result = packet.send(conn).await.complete()?;

    // The INSERT returns no row for a duplicate. An empty result could also be left over from another statement, so the
    // rollback checks that the connection is in step.
    let Some(row) = result.rows.first() else {
        bare_claim::roll_back_duplicate(conn, tx_state).await?;
        return Ok(Some(false));
    };

    // The claim cannot be used if a pooler ran it in another session, or Citus wrote it on another node.
    let Some(claimed) = claim.read(row)? else {
        return Ok(None);
    };
    *tx_state = claimed;
    Ok(Some(true))
}

/// Sends a claim that also returns the session's settings. Returns whether the claim is newly inserted, or `None` if
/// the delivery has to start again with the ordinary claim.
async fn claim_with_report(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    shortcut: &Shortcut,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<bool>> {
    // A worker's connection (`pipelined`) sends BEGIN with the claim. On a pool's connection, BEGIN was already sent.
    let nonce = next_nonce();
    let row = if let Some(pipelined) = &tx_state.pipelined {
        begin_and_claim(conn, pipelined, nonce, consumer, key).await?
    } else {
        let claim = if shortcut.is_held() { &HELD_CLAIM } else { &POOLED_CLAIM };
        let claim = sqlx::query(claim.sql.as_str()).bind(nonce).bind(consumer);
        fetch_own(conn, claim.bind(key), nonce).await?
    };
    let Some(report) = ClaimReport::read(&row) else {
        return Ok(None);
    };

    // Let a worker remember these settings after the commit, unless it has found itself behind a pooler.
    if let Some(pipelined) = &tx_state.pipelined
        && report.is_fresh
        && !pipelined.session.is_abandoned()
        && let Some(examined) = report.examined_session(&row)
    {
        tx_state.sealing = Sealing::Examined(Box::new(examined));
    }

    // Save the transaction's id and the settings, which the seal checks and restores.
    tx_state.set_alone(nonce, report.xid, report.settings);
    tx_state.is_client_watched = report.is_client_watched;
    Ok(Some(report.is_fresh))
}

/// Sends BEGIN, the table lock and the claim in one round trip, on a worker's pipelined connection.
async fn begin_and_claim(
    conn: &mut PgConnection,
    pipelined: &PipelinedBegin<KeptSession>,
    nonce: i64,
    consumer: &str,
    key: &str,
) -> sqlx::Result<PgRow> {
    let mut packet = Packet::new(Some(&pipelined.session));
    packet.push(pipelined.begin.as_str());
    packet.push(LOCK);
    // Prepare the seal (the check before COMMIT) in the same packet as the claim, so that a session has either both
    // statements or neither. If a pooler switches sessions, the claim then fails, before the handler's body has run.
    packet.prepare(&SEAL);
    packet.execute(&EXAMINING_CLAIM, &[format!("'{nonce}'"), quote(consumer), quote(key)]);
    packet.send(conn).await.whole(nonce)?.rows.pop().ok_or_else(desynced)
}

/// Rolls back, and begins a new transaction for the ordinary claim. On a connection that sends BEGIN with its claim, it
/// only rolls back. `ROLLBACK AND CHAIN` is not used, since it forgets the isolation level after an error.
async fn start_again(conn: &mut PgConnection, tx_state: &TxState, isolation: Option<Isolation>) -> sqlx::Result<()> {
    if tx_state.pipelined.is_some() {
        return Postgres::run(conn, "ROLLBACK").await;
    }
    let wait = Wait {
        in_flight: InFlight::Wait,
        claims: 1,
    };
    let begin = Postgres::begin_with(isolation, wait);
    Postgres::run(conn, AssertSqlSafe(format!("ROLLBACK; {}", begin.as_str()))).await
}
