//! Keeps the deliveries that share one transaction under `coalesce`, the *members* of a *group*, from harming each
//! other on MySQL and MariaDB.
//!
//! A group's transaction is an XA transaction, in which COMMIT, ROLLBACK and every statement that commits implicitly
//! fail: <https://dev.mysql.com/doc/refman/8.4/en/xa-states.html>. It is never prepared, so it ends with its connection.
//!
//! So a body can harm another member only by changing the session, or by rolling back to that member's savepoint.
//! MariaDB counts the statements that can do so. If that count is unchanged after the last body, no check is needed
//! between the bodies.
//!
//! A group locks rows in the order of its members, so it could deadlock with a client that keeps to the application's
//! locking order. The server would end the smaller transaction, which is the client's. On MariaDB, only the first
//! member therefore waits for locks. MySQL has no lock timeout of zero, so there all members must have the same value
//! of `coalesce`, which names the row that they lock.

use sqlx::{MySql, MySqlConnection, Row as _};

use crate::backend::group::{Hazard, Kind, Objection, Opening};
use crate::backend::options::GroupOptions;
use crate::backend::query::Query as _;
use crate::backend::transactions::groups::Groups as _;
use crate::backend::transactions::{Transactions as _, random_number};
use crate::databases::mysql::query::{constant, next_nonce, query};

const ENGINE: Kind = Kind {
    name: "engine",
    what: "`coalesce` has no effect while a table does not support transactions, because a shared transaction that is \
        rolled back and repeated would write to that table twice. This affects",
    remedy: "`ALTER TABLE … ENGINE = InnoDB`",
};

const CLUSTER: Kind = Kind {
    name: "cluster",
    what: "`coalesce` has no effect on Galera, which does not support the XA transaction that deliveries would share. \
        Detected by",
    remedy: "process messages in batches with `each`",
};

/// The state of the XA transaction that a group of deliveries shares (`coalesce`).
#[derive(Debug)]
pub(crate) struct GroupXid {
    /// The transaction's id, as a constant.
    pub(crate) xid: String,
    /// The statements that set the group's timeouts, and start the XA transaction. They fail if a transaction is open,
    /// which is then rolled back.
    pub(crate) begin: String,
    pub(crate) options: GroupOptions,
    /// The values that the counters must have after the last body. `None` if the server does not report them.
    expected: Option<Counts>,
    /// The query for [`Counts::claimed_at`]. It is empty until the first body is about to run.
    claim: String,
    waits_for_locks: bool,
}

/// Counters of what a session has done so far, including inside stored programs and prepared statements. A body cannot
/// reset them, because FLUSH STATUS commits implicitly, which fails in an XA transaction.
/// <https://mariadb.com/kb/en/server-status-variables/>
#[derive(Debug)]
struct Counts {
    /// How often it has run SET, USE or ROLLBACK TO.
    changes: u64,
    /// How often a storage engine has rolled back a statement, as it does after a lock timeout.
    failures: u64,
    /// The time of one of the group's claims, which is read to check that the claim still exists. With a lock timeout
    /// of zero, MariaDB 10.11 answers SKIP LOCKED by rolling back the whole transaction. It does not count that
    /// rollback, and leaves the savepoints in place.
    claimed_at: Option<String>,
}

/// Assignments, to be appended to a SET, that restore the session's own timeouts.
pub(crate) const LIFT_LIMITS: &str = ", SESSION wait_timeout = @idem_idle, SESSION innodb_lock_wait_timeout = @idem_lock, \
    SESSION /*M!100100 max_statement_time *//*!50720 max_execution_time */ = @idem_time";

impl GroupXid {
    /// Prepares the statements that begin a transaction which several deliveries share. It is an XA transaction,
    /// because a handler cannot commit one by accident. `level` is empty, or a statement that sets the isolation level.
    pub(crate) fn new(options: GroupOptions, level: &str) -> Self {
        let xid = format!("'idem-{}'", random_number());

        // Limit how long the session may be idle, wait for a lock, or run a statement. Its own timeouts are saved in
        // user variables, to be restored afterwards. Only MariaDB runs `/*M! … */`, and only MySQL `/*!50720 … */`.
        let seconds = options.backstop().as_secs();
        let begin = format!(
            "SET @idem_idle = @@SESSION.wait_timeout, @idem_lock = @@SESSION.innodb_lock_wait_timeout, \
               @idem_time = /*M!100100 @@SESSION.max_statement_time *//*!50720 @@SESSION.max_execution_time */, \
               SESSION wait_timeout = {seconds}, SESSION innodb_lock_wait_timeout = CAST(LEAST(@@SESSION.innodb_lock_wait_timeout, {seconds}) AS UNSIGNED), \
               SESSION /*M!100100 max_statement_time = IF(@@max_statement_time BETWEEN 0.000001 AND {seconds}, @@max_statement_time, {seconds}) */\
                 /*!50720 max_execution_time = CAST(IF(@@max_execution_time BETWEEN 1 AND {seconds}000, @@max_execution_time, {seconds}000) AS UNSIGNED) */; \
             {level}XA START {xid}; "
        );
        Self {
            xid,
            begin,
            options,
            expected: None,
            claim: String::new(),
            waits_for_locks: true,
        }
    }

    /// Checks a shared transaction before its first body runs, and returns an objection if sharing is unsafe. On
    /// MariaDB, it also reads the session's counters, which later reveal whether a body has changed the session or
    /// ignored a failed statement.
    pub(crate) async fn begin_turns(
        &mut self,
        conn: &mut MySqlConnection,
        opening: Opening<'_, MySql>,
        schema: &str,
    ) -> sqlx::Result<Option<Objection>> {
        let (level, is_mariadb) = session(conn).await?;
        let level = self.options.isolation.map_or(level, |own| format!("{own:?}"));

        // With one snapshot for the whole transaction, later bodies would not see what others have committed since.
        if MySql::keeps_snapshot(&level) {
            return Ok(Some(Objection::Hazard(Kind::ISOLATION.hazard(level))));
        }

        // Searching the catalog for unsafe tables is slow, so do it only now and then.
        if opening.survey.is_due() {
            if let Some(hazard) = tables(conn).await?.pop() {
                return Ok(Some(Objection::Hazard(hazard)));
            }
            opening.survey.finish();
        }

        // Keep a query for one of the claims, with which later checks see that the transaction was not rolled back.
        let consumer = constant(opening.consumer.as_bytes());
        let key = constant(opening.key.as_bytes());
        self.claim = format!(
            "SELECT CAST(processed_at AS CHAR) FROM {schema}processed_messages WHERE consumer = {consumer} AND message_id = {key}"
        );
        if is_mariadb {
            self.expected = counts(conn, &self.claim, "DO 0").await?;
        }

        // If the server does not report the session's counters, a handler that ignored a lock timeout would go
        // unnoticed. So check the transaction after each handler, and let every handler wait for row locks. To avoid
        // deadlocks, deliveries may then share a transaction only if they have the same `coalesce` value.
        if self.expected.is_none() {
            self.options.checks_turns = true;
            if !self.options.has_one_lane {
                return Ok(Some(Objection::NeedsOneLane));
            }
        }
        Ok(None)
    }

    /// Sets the lock timeout to zero after the first handler in a shared transaction, so that later handlers fail
    /// instead of waiting for a row. It does so only if the session's counters are available, since they reveal a
    /// handler that ignored such an error.
    pub(crate) async fn stop_waiting(&mut self, conn: &mut MySqlConnection) -> sqlx::Result<()> {
        if let Some(expected) = &mut self.expected
            && std::mem::take(&mut self.waits_for_locks)
        {
            expected.changes += 1;
            MySql::run(conn, "SET SESSION innodb_lock_wait_timeout = 0").await?;
        }
        Ok(())
    }

    /// After the last body of a shared transaction, compares the server's counts of this session's statements and
    /// failures with the expected ones. Returns an objection if a body may have changed the session, and an error if a
    /// statement failed without its body reporting that, as with an ignored lock timeout.
    pub(crate) async fn end_turns(&self, conn: &mut MySqlConnection) -> sqlx::Result<Option<Objection>> {
        let Some(expected) = &self.expected else {
            return Ok(None);
        };
        // Also restore the lock timeout. The INSERT of the events follows, and may have to wait for a row of
        // `idem_outbox_gates`, which the relay locks briefly.
        let now = counts(conn, &self.claim, "SET SESSION innodb_lock_wait_timeout = @idem_lock").await?;
        if !self.options.checks_turns && now.as_ref().is_none_or(|now| now.changes != expected.changes) {
            return Ok(Some(Objection::NeedsChecks));
        }
        if now.is_none_or(|now| now.failures != expected.failures || now.claimed_at != expected.claimed_at) {
            return Err(sqlx::Error::Protocol(
                "a body may have ignored a lock timeout".to_owned(),
            ));
        }
        Ok(None)
    }

    /// Returns the statements that roll back the XA transaction. They also release the named locks of an interrupted
    /// body, because that body may be retried before this connection is closed.
    pub(crate) fn rollback(&self) -> String {
        let unlock = if self.claim.is_empty() {
            ""
        } else {
            "; DO 0 /*M!100502 + RELEASE_ALL_LOCKS() *//*!50720 + RELEASE_ALL_LOCKS() */"
        };
        format!("XA END {0}; XA ROLLBACK {0}{unlock}", self.xid)
    }
}

/// Reads how often the session has run SET, USE or ROLLBACK TO (`changes`), and how many of its statements were rolled
/// back (`failures`). The subquery `claim` adds a claim's time, and the statement `then` runs afterwards. Returns
/// `None` if the server does not report all four counters.
async fn counts(conn: &mut MySqlConnection, claim: &str, then: &str) -> sqlx::Result<Option<Counts>> {
    let nonce = next_nonce();
    let select = format!(
        "SELECT CAST({nonce} AS UNSIGNED), \
           IF(COUNT(*) = 4, CAST(SUM(IF(variable_name LIKE 'COM%', variable_value, 0)) AS UNSIGNED), NULL), \
           CAST(SUM(IF(variable_name LIKE 'COM%', 0, variable_value)) AS UNSIGNED), ({claim}) \
         FROM information_schema.session_status \
         WHERE variable_name IN ('COM_SET_OPTION', 'COM_CHANGE_DB', 'COM_ROLLBACK_TO_SAVEPOINT', 'HANDLER_ROLLBACK'); {then}"
    );
    let result = match query(conn, select).await.whole(nonce, 2) {
        Err(sqlx::Error::Database(_)) => return Ok(None),
        result => result?,
    };
    let row = result.first(nonce)?;
    let counts = Option::zip(row.try_get(1)?, row.try_get(2)?);
    let claimed_at = row.try_get_unchecked(3)?;
    Ok(counts.map(|(changes, failures)| Counts {
        changes,
        failures,
        claimed_at,
    }))
}

/// The session's isolation level, and whether the server is MariaDB.
async fn session(conn: &mut MySqlConnection) -> sqlx::Result<(String, bool)> {
    let nonce = next_nonce();
    let select = format!(
        "SELECT CAST({nonce} AS UNSIGNED), /*M!100000 @@SESSION.tx_isolation, 1 *//*!50720 @@SESSION.transaction_isolation, 0 */"
    );
    let result = query(conn, select).await.whole(nonce, 1)?;
    let row = result.first(nonce)?;
    Ok((row.try_get_unchecked(1)?, row.try_get_unchecked(2)?))
}

/// The database's tables that have no transactions, or are versioned by the transaction's id.
async fn tables(conn: &mut MySqlConnection) -> sqlx::Result<Vec<Hazard>> {
    const WITHOUT_TRANSACTIONS: &str = "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE() \
        AND engine IN (SELECT engine FROM information_schema.engines WHERE transactions = 'NO')";
    const VERSIONED: &str = "SELECT table_name FROM information_schema.columns WHERE table_schema = DATABASE() \
        AND generation_expression = 'ROW START' AND data_type = 'bigint'";
    let mut hazards = Vec::new();
    for (kind, select) in [(ENGINE, WITHOUT_TRANSACTIONS), (Kind::HISTORY, VERSIONED)] {
        for row in MySql::query(conn, select.to_owned()).await?.rows {
            hazards.push(kind.hazard(row.text(0)?));
        }
    }
    Ok(hazards)
}

/// Returns, for the doctor, the session's isolation level and whatever makes it unsafe for deliveries to share a
/// transaction on this database.
pub(crate) async fn examine(conn: &mut MySqlConnection) -> sqlx::Result<(String, Vec<Hazard>)> {
    const GALERA: &str = "SHOW VARIABLES WHERE variable_name = 'wsrep_on' AND value = 'ON'";
    let (level, is_mariadb) = session(conn).await?;
    let mut hazards = tables(conn).await?;
    if !is_mariadb {
        hazards.push(Kind::LANES.hazard("MySQL"));
    }
    if !MySql::query(conn, GALERA.to_owned()).await?.rows.is_empty() {
        hazards.push(CLUSTER.hazard("wsrep_on"));
    }
    Ok((level, hazards))
}
