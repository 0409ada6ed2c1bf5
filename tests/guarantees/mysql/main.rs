//! The contract on MariaDB, and tests specific to it.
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
#[path = "../contract/patience.rs"]
mod patience;
#[path = "../contract/plain.rs"]
mod plain;
#[path = "../contract/upgrade.rs"]
mod upgrade;

mod db {
    pub(crate) use crate::plain::*;
    pub(crate) use idem_tests_macros::mysql as only_on;
    pub(crate) use sqlx::{MySql as Db, MySqlConnection as Conn};

    /// How its protocol is framed, if it has one.
    pub(crate) const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    /// The minimum number of round trips per delivery.
    pub(crate) const WAITS: usize = 3;
    /// Whether sqlx gets out of step when a statement is cancelled.
    pub(crate) const CANCELLED_IS_UNUSABLE: bool = true;
    pub(crate) const EFFECT: &str = "INSERT INTO effects (message) VALUES (?)";
    pub(crate) const EFFECTS_OF: &str = "SELECT count(*) FROM effects WHERE message = ?";
    pub(crate) const EFFECTS: &str = "CREATE TABLE effects (message varbinary(2000) NOT NULL) ENGINE = InnoDB";
    /// Whether a transaction has an isolation level.
    pub(crate) const HAS_LEVELS: bool = true;
    /// Whether a failed statement aborts the transaction.
    pub(crate) const ABORTS: bool = false;
    /// Prepares a session in which [`conflict`] is possible.
    pub(crate) const SNAPSHOTS: &str = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ";
    pub(crate) const CONFLICTS: &str = "CREATE TABLE conflicts (id int PRIMARY KEY, n bigint NOT NULL) ENGINE = InnoDB; INSERT INTO conflicts VALUES (1, 0), (2, 0)";
    /// What an operator does to the table of claims while consumers run.
    pub(crate) const INDEX_WORK: &[&str] = &[
        "CREATE INDEX more ON processed_messages (message_id)",
        "DROP INDEX more ON processed_messages",
        "OPTIMIZE TABLE processed_messages",
        "ALTER TABLE processed_messages FORCE, ALGORITHM = COPY",
    ];
    /// The table of claims as created by the first version, before any argument needed its own column.
    pub(crate) const OLDER: &str = r"CREATE TABLE IF NOT EXISTS processed_messages (
  consumer     varbinary(255)  NOT NULL,
  message_id   varbinary(1024) NOT NULL,
  processed_at timestamp(6)    NOT NULL DEFAULT CURRENT_TIMESTAMP(6),
  PRIMARY KEY (consumer, message_id)
) ENGINE = InnoDB ROW_FORMAT = DYNAMIC;";
    pub(crate) const ADD_COLUMNS: &str = idem::sql::MYSQL_UPGRADE;
    /// How long the session waits for locks: [`SET`] after [`SET_OWN_WAIT`].
    pub(crate) const OWN_WAIT: &str = "SELECT CAST(@@SESSION.innodb_lock_wait_timeout AS SIGNED)";
    pub(crate) const SET_OWN_WAIT: &str = "SET SESSION innodb_lock_wait_timeout = 7";
    pub(crate) const WAIT_A_DAY: &str = "SET SESSION innodb_lock_wait_timeout = 86400";
    pub(crate) const SET: i64 = 7;
    /// What was applied, in order.
    pub(crate) const LOG: &str =
        "CREATE TABLE log (id bigint PRIMARY KEY AUTO_INCREMENT, version bigint NOT NULL) ENGINE = InnoDB";
    /// The age of the oldest claim in milliseconds.
    pub(crate) const OLDEST: &str = "SELECT CAST((UNIX_TIMESTAMP(SYSDATE(6)) - UNIX_TIMESTAMP(MIN(processed_at))) * 1000 AS SIGNED) FROM processed_messages";
    pub(crate) const CLAIMS_OF: &str = "SELECT count(*) FROM processed_messages WHERE message_id = ?";

    /// How many statements claim a message, and how many one with a business key.
    pub(crate) const STATEMENTS: usize = 1;
    pub(crate) const STATEMENTS_BOTH: usize = 1;
    /// Text that occurs only in the claim of a message with one key.
    pub(crate) const CLAIM: &str = "INTO processed_messages (consumer, message_id) ";
    /// The additional round trips that find out which of several claims existed, if the claiming statement does not
    /// tell.
    pub(crate) const MET: usize = 1;
    /// The statements that prove the seal and store a value, for a message with one key and with two.
    pub(crate) const STORES: usize = 2;
    pub(crate) const STORES_BOTH: usize = 3;
    pub(crate) const SET_ISOLATION: &str = "SET SESSION TRANSACTION ISOLATION LEVEL";
    pub(crate) const CONNECTION_ID: &str = "SELECT CAST(connection_id() AS SIGNED)";
    pub(crate) const KILL: &str = "KILL {}";
    pub(crate) const IS_CONNECTED: &str = "SELECT count(*) FROM information_schema.processlist WHERE id = {}";
    /// How the statements that begin a transaction start, and what those that commit it contain.
    pub(crate) const BEGIN_SENT: &str = "START TRANSACTION";
    pub(crate) const COMMIT_SENT: &[&str] = &["; COMMIT"];
    /// Locks everyone out of the table of claims until the connection is closed; then, how many sessions hold that
    /// lock, and how many wait for it.
    pub(crate) const LOCK_TABLE: &str = "LOCK TABLES processed_messages WRITE; SELECT GET_LOCK(DATABASE(), 0)";
    pub(crate) const LOCKS_HELD: &str = "SELECT CAST(IS_USED_LOCK(DATABASE()) IS NOT NULL AS SIGNED)";
    pub(crate) const LOCKS_WAITED_FOR: &str =
        "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND state LIKE 'Waiting for table%'";
    /// A query that takes a quarter of an hour, and how many of this test's statements with the comment `blocks` are running.
    /// A single long sleep would notice a closed connection, unlike other queries.
    pub(crate) const SLOW: &str =
        "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 900) SELECT SUM(SLEEP(1)) FROM n";
    pub(crate) const BLOCKED: &str =
        "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE '%blocks */'";
    /// The text before the limit on waits for locks, in a claim and in a migration.
    pub(crate) const CLAIM_LIMIT: &str = "LEAST(@@lock_wait_timeout, ";
    pub(crate) const MIGRATION_LIMIT: &str = "SESSION lock_wait_timeout = ";
    /// How many statements of this program wait for another transaction.
    pub(crate) const WAITS_FOR_ROWS: &str = "SELECT count(*) /*!80000 FROM performance_schema.data_locks WHERE lock_status = 'WAITING' AND object_schema = DATABASE() */ \
        /*M!100000 FROM information_schema.processlist WHERE db = DATABASE() AND command = 'Query' AND id <> CONNECTION_ID() AND time_ms > 100 */";
    /// The session's limits on waiting, and whatever else a claim sets temporarily.
    pub(crate) const SETTINGS: &str = "SELECT CONCAT_WS(' ', @@innodb_lock_wait_timeout, @@lock_wait_timeout, @@autocommit, \
        /*M!100000 @@max_statement_time, @@tx_read_only *//*!80000 @@transaction_read_only */)";
    /// Whether the shortest wait is a second, as on MySQL.
    pub(crate) const WAITS_A_SECOND: &str = "SELECT 0 /*!80000 + 1 */";
    pub(crate) const COMMITS_ARE_REFUSED: bool = false;

    /// The server caches what this query reads until nobody has asked for a tenth of a second. A current answer
    /// contains this very query.
    pub(crate) async fn level(conn: &mut Conn) -> Result<String, sqlx::Error> {
        static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _alone = ONE_AT_A_TIME.lock().await;
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(110)).await;
            let number = uuid::Uuid::new_v4();
            let sql = format!(
                "SELECT LOWER(trx_isolation_level) FROM information_schema.innodb_trx \
                 WHERE trx_mysql_thread_id = connection_id() AND trx_query LIKE '%{number}%'"
            );
            let level = sqlx::query_scalar(sqlx::AssertSqlSafe(sql))
                .persistent(false)
                .fetch_optional(&mut *conn)
                .await?;
            if let Some(level) = level {
                return Ok(level);
            }
        }
    }

    /// Loses to another transaction in a deadlock.
    pub(crate) async fn conflict(pool: &sqlx::Pool<Db>, tx: &mut Conn) -> Result<(), sqlx::Error> {
        const FIRST: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 1";
        const SECOND: &str = "UPDATE conflicts SET n = n + 1 WHERE id = 2";
        sqlx::query(SECOND).execute(&mut *tx).await?;
        let mut other = pool.begin().await?;
        // The server rolls back the transaction that has changed less.
        sqlx::query("INSERT INTO effects (message) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50) SELECT 'weight' FROM n")
            .execute(&mut *other)
            .await?;
        sqlx::query(FIRST).execute(&mut *other).await?;
        let winner = tokio::spawn(async move {
            sqlx::query(SECOND).execute(&mut *other).await?;
            other.rollback().await
        });
        let lost = sqlx::query(FIRST).execute(tx).await;
        winner.await.expect("no panic")?;
        lost.map(drop)
    }
}

mod committed_claims;
mod insert_ids;
mod particular;
mod particular_arguments;
mod particular_ends;
mod particular_session;
mod read_only;
mod shortcut;

#[path = "../contract/blame.rs"]
mod blame;
mod blamed;
