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
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres, Row as _};

use crate::backend::options::{InFlight, Isolation};
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::{PipelinedBegin, Transactions as _, Wait, next_nonce};
use crate::postgres::bare_claim::{self, BareClaim};
use crate::postgres::kept_session::{KeptSession, KnownSession};
use crate::postgres::packet::Packet;
use crate::postgres::query::{Template, check, code, desynced, is_disagreement, quote};
use crate::postgres::seal::{SEAL, Settings};
use crate::postgres::tx_state::{Sealing, TxState};
use crate::postgres::wait::{self, Keepalives};
use crate::sqlx_internals::timeout;

/// Is sent right after BEGIN, and fails instead of waiting. The claim would otherwise wait for this table lock before
/// it can set any timeout.
const LOCK: &str = "LOCK processed_messages IN ROW EXCLUSIVE MODE NOWAIT";

/// A client-side timeout for the rare waits that neither NOWAIT nor the claim's lock timeout covers, such as for an
/// index that is being moved. The connection is given up when it expires.
const DEADLINE: Duration = Duration::from_secs(10);

/// The condition with which a claim saves the session's lock timeout, and sets a short one.
const LIMIT_IN_CLAIM: &str = "WHERE set_config('lock_timeout', \
    CASE WHEN set_config('idem.waits', current_setting('lock_timeout'), true) IS NOT NULL THEN '20ms' END, true) IS NOT NULL";

/// Does the same after BEGIN, on a connection that the caller holds. That costs a small plan, but covers every lock, so
/// the claim needs neither [`LOCK`] nor a [`DEADLINE`], after which the library could not close such a connection.
const LIMIT_AT_BEGIN: &str =
    "SELECT set_config('idem.waits', current_setting('lock_timeout'), true); SET LOCAL lock_timeout = 20";

/// The seal (the check before COMMIT) for connections from a pool. The SQL comment changes the text's hash, and so
/// gives it another prepared name than a worker's seal. That is needed because a worker assumes that none of its
/// statements is prepared on a connection that it takes from the pool.
static POOLED_SEAL: LazyLock<Template> = LazyLock::new(|| Template::new(format!("{} /* on a pool */", SEAL.sql)));

static POOLED_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template(LIMIT_IN_CLAIM, &has_seal()));
static HELD_CLAIM: LazyLock<Template> = LazyLock::new(|| claim_template("", &has_seal()));

/// The claim that a worker sends until it knows its session. It reports the id of the server's process, the TCP
/// keepalives and the session's own lock timeout. Unlike `POOLED_CLAIM`, it does not ask whether the check before
/// COMMIT is prepared, because a worker tracks what it has prepared.
static EXAMINING_CLAIM: LazyLock<Template> = LazyLock::new(|| {
    claim_template(
        LIMIT_IN_CLAIM,
        "concat_ws(' ', pg_backend_pid(), current_setting('tcp_keepalives_idle'), \
         current_setting('tcp_keepalives_interval'), current_setting('idem.waits'))",
    )
});

/// Builds a claim that selects the nonce and a [`ClaimReport`], with this expression as its `detail`. Each column and
/// each function costs the server time, so the report is a single text that the client parses and checks.
fn claim_template(limit: &str, detail: &str) -> Template {
    Template::new(format!(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT $2::text, $3::text, clock_timestamp() \
           {limit} ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT $1::int8, concat_ws(E'\\n', count(*), coalesce(txid_current_if_assigned(), '0'), \
           getdatabaseencoding(), current_setting('client_encoding'), {detail}, \
           current_setting('session_authorization'), current_setting('role'), current_setting('search_path'), \
           {watch_client}, concat(set_config('lock_timeout', current_setting('idem.waits'), true), {probes})) FROM claimed",
        probes = wait::PROBES,
        watch_client = wait::WATCH_CLIENT,
    ))
}

/// Returns an expression for the claim's result. It is true if the claim is newly inserted and this session has
/// prepared [`POOLED_SEAL`], the check before COMMIT.
///
/// Listing the prepared statements is slow, so the setting `idem.seal` remembers that the statement was found.
/// DEALLOCATE ALL removes the statement but leaves that setting behind. It also removes the prepared claim, though, so
/// the setting includes the time at which the claim was parsed, and is ignored once the claim is parsed again. The
/// constant `'now'` gives that time:
/// <https://www.postgresql.org/docs/current/functions-datetime.html#FUNCTIONS-DATETIME-CURRENT>
///
/// A transaction stays in one session, so all of this also holds behind a pooler.
fn has_seal() -> String {
    let name = POOLED_SEAL.name();
    // Each function in this expression is immutable, so the server computes the text once, when it plans the claim.
    let found = format!("'{name} ' || (date_part('epoch', 'now'::timestamp) * 1000000)::int8::text");
    // The server would set a subquery up for every claim, even if it never runs. `query_to_xml` costs nothing until it
    // is called. It returns an empty text if there is no row, and needs no XML library for rows without columns.
    let listing = quote(&format!(
        "SELECT FROM pg_catalog.pg_prepared_statements WHERE name = '{name}'"
    ));
    format!(
        "CASE WHEN count(*) = 0 THEN false WHEN current_setting('idem.seal', true) = {found} THEN true \
         WHEN query_to_xml({listing}, false, true, '')::text = '' THEN false \
         ELSE set_config('idem.seal', {found}, false) IS NOT NULL END"
    )
}

/// What the claim's result says about the claim and its session.
struct ClaimReport<'r> {
    is_fresh: bool,
    xid: Option<i64>,
    is_client_watched: bool,
    /// The part in which [`POOLED_CLAIM`] and [`EXAMINING_CLAIM`] differ.
    detail: &'r str,
    settings: Arc<Settings>,
}

impl<'r> ClaimReport<'r> {
    /// Parses what the claim reports about itself and its session: one text, with a value on each line. Returns `None`
    /// in the cases that only the full checks can handle or explain: an encoding that may change keys, a line break in
    /// a name, or a claim that Citus wrote on another node.
    fn read(row: &'r PgRow) -> Option<Self> {
        let lines: Vec<&str> = row.try_get::<&str, _>(1).ok()?.split('\n').collect();

        // The two literals are the encodings of the database and of the client.
        let [
            count,
            xid,
            "UTF8" | "SQL_ASCII",
            "UTF8",
            detail,
            user,
            role,
            path,
            watched,
            _,
        ] = lines[..]
        else {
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
            detail,
            settings: Arc::new(Settings {
                user: user.to_owned(),
                role: role.to_owned(),
                search_path: path.to_owned(),
            }),
        })
    }

    /// Returns what [`EXAMINING_CLAIM`] has found out about its session.
    fn examined_session(&self) -> Option<KnownSession> {
        let mut fields = self.detail.split(' ');
        Some(KnownSession {
            pid: fields.next()?.parse().ok()?,
            keepalives: Keepalives {
                idle: fields.next()?.parse().ok()?,
                interval: fields.next()?.parse().ok()?,
            },
            restore_lock_timeout: format!("SET LOCAL lock_timeout = {}", quote(fields.next()?)),
            can_watch_client: self.is_client_watched,
            seal: self.settings.seal(),
            settings: Arc::clone(&self.settings),
        })
    }
}

/// Returns what has to follow BEGIN, so that the claim's waits are bounded.
pub(crate) fn after_begin(shortcut: &Shortcut) -> &'static str {
    if shortcut.is_held() { LIMIT_AT_BEGIN } else { LOCK }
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
    // Box the future, so that its size is not added to this function's future. A delivery whose claim another delivery
    // already made returns above, and never needs it.
    let claimed = if shortcut.is_held() {
        Box::pin(claiming).await
    } else if let Ok(claimed) = Box::pin(timeout(DEADLINE, claiming)).await {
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
    let claim = BareClaim::add(&mut packet, pipelined.clone(), known, consumer, key);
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
        claim.bind(key).fetch_optional(&mut *conn).await?
    };

    // The row must repeat the unique number `nonce`. Otherwise it is left over from a cancelled statement.
    let row = row.ok_or_else(desynced)?;
    check(&row, nonce)?;
    let Some(report) = ClaimReport::read(&row) else {
        return Ok(None);
    };

    // Choose the form of the seal, the check before COMMIT. The default form stays for a duplicate, which does not
    // commit, and for a connection that keeps no prepared statements.
    if let Some(pipelined) = &tx_state.pipelined {
        // Let the worker remember these settings after the commit, unless it has found itself behind a pooler.
        if report.is_fresh
            && !pipelined.session.is_abandoned()
            && let Some(examined) = report.examined_session()
        {
            tx_state.sealing = Sealing::Examined(Box::new(examined));
        }
    } else if report.xid.is_some() && conn.cached_statements_size() > 0 {
        // Use a seal that stays prepared on this connection. `detail` says whether it is prepared already.
        tx_state.sealing = Sealing::Pooled {
            shortcut: shortcut.clone(),
            is_prepared: report.detail == "t",
        };
    }

    // Save the transaction's id and the settings, which the seal checks and restores.
    tx_state.set_alone(nonce, report.xid, report.settings);
    tx_state.is_client_watched = report.is_client_watched;
    Ok(Some(report.is_fresh))
}

/// Adds the seal (the check before COMMIT) to a packet on a pooled connection, after a PREPARE if the session lacks it.
pub(crate) fn seal(packet: &mut Packet<'_>, is_prepared: bool, constants: &[String]) {
    let name = POOLED_SEAL.name();
    let sql = &POOLED_SEAL.sql;
    if !is_prepared {
        packet.push(format_args!("PREPARE {name} AS {sql}"));
    }
    packet.push(format_args!("EXECUTE {name}({})", constants.join(", ")));
}

/// Sends BEGIN, the table lock and the claim in one round trip, on a worker's pipelined connection.
async fn begin_and_claim(
    conn: &mut PgConnection,
    pipelined: &PipelinedBegin<KeptSession>,
    nonce: i64,
    consumer: &str,
    key: &str,
) -> sqlx::Result<Option<PgRow>> {
    let mut packet = Packet::new(Some(&pipelined.session));
    packet.push(pipelined.begin.as_str());
    packet.push(LOCK);
    // Prepare the seal (the check before COMMIT) in the same packet as the claim, so that a session has either both
    // statements or neither. If a pooler switches sessions, the claim then fails, before the handler's body has run.
    packet.prepare(&SEAL);
    packet.execute(&EXAMINING_CLAIM, &[format!("'{nonce}'"), quote(consumer), quote(key)]);
    Ok(packet.send(conn).await.complete()?.rows.into_iter().next())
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
