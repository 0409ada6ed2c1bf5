//! What the contract needs to know about PostgreSQL.

pub(crate) use sqlx::{PgConnection as Conn, Postgres as Db};

/// How the protocol is framed, if there is one.
pub(crate) const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
/// The minimum number of waits in any delivery.
pub(crate) const WAITS: usize = 3;
/// Whether sqlx gets out of step when a statement is cancelled.
pub(crate) const CANCELLED_IS_UNUSABLE: bool = false;
pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES ($1)";
pub(crate) const EFFECTS_OF: &str = "SELECT count(*) FROM effects WHERE message = $1";
pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message text NOT NULL)";
/// Whether transactions have isolation levels.
pub(crate) const HAS_LEVELS: bool = true;
/// Whether a failed statement aborts the transaction.
pub(crate) const ABORTS: bool = true;
/// How long the session waits for locks. [`SET_OWN_WAIT`] sets it to [`SET`].
pub(crate) const OWN_WAIT: &str = "SELECT setting::bigint FROM pg_settings WHERE name = 'lock_timeout'";
pub(crate) const SET_OWN_WAIT: &str = "SET lock_timeout = 7000";
pub(crate) const WAIT_A_DAY: &str = "SET lock_timeout = '1d'";
pub(crate) const SET: i64 = 7000;
/// How many statements of this program wait for another transaction.
pub(crate) const WAITS_FOR_ROWS: &str = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND application_name = current_setting('application_name')";

/// The additional round trips to find out which of several claims existed, if the claiming statement does not say.
pub(crate) const MET: usize = 0;
pub(crate) const SET_ISOLATION: &str = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL";
pub(crate) const CONNECTION_ID: &str = "SELECT pg_backend_pid()::bigint";
pub(crate) const KILL: &str = "SELECT pg_terminate_backend({})";
pub(crate) const IS_CONNECTED: &str = "SELECT count(*) FROM pg_stat_activity WHERE pid = {}";
/// The start of the request that begins a transaction, and a part of the one that commits it.
pub(crate) const BEGIN_SENT: &str = "BEGIN; ";
pub(crate) const COMMIT_SENT: &[&str] = &["COMMIT"];
pub(crate) const COMMITS_ARE_REFUSED: bool = false;

pub(crate) async fn level(conn: &mut Conn) -> Result<String, sqlx::Error> {
    sqlx::query_scalar("SHOW transaction_isolation").fetch_one(conn).await
}
