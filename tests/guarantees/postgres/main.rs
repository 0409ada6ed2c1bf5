//! The contract on PostgreSQL, and tests specific to it.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

#[path = "../contract/mod.rs"]
mod contract;
#[path = "../contract/costs.rs"]
mod costs;
#[path = "../contract/server.rs"]
mod server;

#[path = "../contract/bounds.rs"]
mod bounds;
#[path = "../contract/cut_off.rs"]
mod cut_off;
#[path = "../contract/dropped_wait.rs"]
mod dropped_wait;
#[path = "../contract/hooks.rs"]
mod hooks;
#[path = "../contract/index_work.rs"]
mod index_work;
#[path = "../contract/limits_sent.rs"]
mod limits_sent;
#[path = "../contract/memory.rs"]
mod memory;
#[path = "../contract/not_by_day/mod.rs"]
mod not_by_day;
#[path = "../contract/on_postgres.rs"]
mod on_postgres;
mod one_statement;
#[path = "../contract/patience.rs"]
mod patience;
#[path = "../contract/plain.rs"]
mod plain;
#[path = "../contract/upgrade.rs"]
mod upgrade;

mod db {
    pub(crate) use crate::on_postgres::*;
    pub(crate) use crate::plain::*;
    pub(crate) use idem_tests_macros::postgres as only_on;

    /// What an operator does to the table of claims while consumers run.
    pub(crate) const INDEX_WORK: &[&str] = &[
        "REINDEX TABLE CONCURRENTLY processed_messages",
        "REINDEX TABLE processed_messages",
        "CREATE INDEX CONCURRENTLY more ON processed_messages (message_id)",
        "DROP INDEX CONCURRENTLY more",
        "CREATE INDEX more ON processed_messages (message_id)",
        "DROP INDEX more",
    ];
    /// Locks everyone out of the table of claims until the connection is closed; then, how many sessions hold that
    /// lock, and how many wait for it.
    pub(crate) const LOCK_TABLE: &str = "BEGIN; LOCK TABLE processed_messages IN ACCESS EXCLUSIVE MODE";
    pub(crate) const LOCKS_HELD: &str = "SELECT count(*) FROM pg_locks WHERE granted AND mode = 'AccessExclusiveLock' AND relation = 'processed_messages'::regclass";
    pub(crate) const LOCKS_WAITED_FOR: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted AND mode = 'AccessExclusiveLock' AND relation = 'processed_messages'::regclass";
    /// A query that takes a quarter of an hour, and how many of this test's statements with the comment `blocks` are running.
    pub(crate) const SLOW: &str = "SELECT pg_sleep(900)";
    pub(crate) const BLOCKED: &str = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '%blocks */' \
        AND application_name = current_setting('application_name')";
    /// The text before the limit on waits for locks, in a claim and in a migration.
    pub(crate) const CLAIM_LIMIT: &str = "coalesce('";
    pub(crate) const MIGRATION_LIMIT: &str = "set_config('lock_timeout', '";
    /// The session's limits on waiting.
    pub(crate) const SETTINGS: &str =
        "SELECT current_setting('lock_timeout') || ' ' || current_setting('statement_timeout')";
    /// Whether the shortest wait is a second, as on MySQL.
    pub(crate) const WAITS_A_SECOND: &str = "SELECT 0::bigint";
    /// The table of claims as created by the first version, before any argument needed its own column.
    pub(crate) const OLDER: &str = r#"CREATE TABLE IF NOT EXISTS processed_messages (
  consumer     text COLLATE "C" NOT NULL,
  message_id   text COLLATE "C" NOT NULL,
  processed_at timestamptz      NOT NULL DEFAULT now(),
  PRIMARY KEY (consumer, message_id)
);"#;
    pub(crate) const ADD_COLUMNS: &str = idem::sql::POSTGRES_UPGRADE;
    /// The age of the oldest claim in milliseconds.
    pub(crate) const OLDEST: &str =
        "SELECT (extract(epoch FROM clock_timestamp() - min(processed_at)) * 1000)::bigint FROM processed_messages";
    pub(crate) const CLAIMS_OF: &str = "SELECT count(*) FROM processed_messages WHERE message_id = $1";
    /// How many statements claim a message, and how many one with a business key.
    pub(crate) const STATEMENTS: usize = 1;
    pub(crate) const STATEMENTS_BOTH: usize = 1;
    /// Text that occurs only in the claim of a message with one key.
    pub(crate) const CLAIM: &str = "INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT";
    /// The round trips that storing a value adds, for a message with one key and with two.
    pub(crate) const STORES: usize = 1;
    pub(crate) const STORES_BOTH: usize = 2;
    /// Sets up a session in which [`conflict`] is possible.
    pub(crate) const SNAPSHOTS: &str = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    pub(crate) const CONFLICTS: &str =
        "CREATE TABLE conflicts (id int PRIMARY KEY, n bigint NOT NULL); INSERT INTO conflicts VALUES (1, 0), (2, 0)";
    /// Records the applied versions, in order.
    pub(crate) const LOG: &str = "CREATE TABLE log (id bigserial PRIMARY KEY, version bigint NOT NULL)";

    /// Loses a conflict with another transaction: changes a row that the other has changed since this one's snapshot.
    pub(crate) async fn conflict(pool: &sqlx::Pool<Db>, tx: &mut Conn) -> Result<(), sqlx::Error> {
        const CHANGE: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 1";
        sqlx::query(CHANGE).execute(pool).await?;
        sqlx::query(CHANGE).execute(tx).await.map(drop)
    }
}

mod chained;
mod committed_claims;
mod maintenance;
mod particular;
mod particular_aborted;
mod particular_arguments;
mod particular_conflicts;
mod particular_copy;
mod particular_copying;
mod particular_deferred;
mod particular_schema;
mod particular_session;
mod settings_at_commit;
mod shortcut;

#[path = "../contract/blame.rs"]
mod blame;
mod blamed;
