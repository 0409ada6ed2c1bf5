//! What keeps the members of a group from harming each other on MySQL and MariaDB.
//!
//! A group's transaction is an XA transaction, in which COMMIT, ROLLBACK and every statement that commits implicitly
//! fail: <https://dev.mysql.com/doc/refman/8.4/en/xa-states.html>. It is never prepared, so it ends with its connection.
//!
//! So a body can harm a neighbour only by changing the session, or by returning to the neighbour's savepoint. MariaDB counts
//! the statements that do so. If that count is the same after the last turn as before the first, no turn needs a check.

use sqlx::{MySqlConnection, Row as _};

use crate::backend::options::GroupOptions;
use crate::backend::transactions::random_number;
use crate::mysql::query::{next_nonce, query};

#[derive(Debug)]
pub(crate) struct Group {
    /// The transaction's id, as a constant.
    pub(crate) xid: String,
    /// Replaces the empty transaction that sqlx has begun.
    pub(crate) begin: String,
    pub(crate) checks_turns: bool,
    /// The [`count`] before the first turn, if it replaces the turns' checks.
    pub(crate) count: Option<u64>,
}

/// Continues a SET, and restores the session's own limits.
pub(crate) const LIFT_LIMITS: &str = ", SESSION wait_timeout = @idem_idle, SESSION innodb_lock_wait_timeout = @idem_lock, \
    SESSION /*M!100100 max_statement_time *//*!50720 max_execution_time */ = @idem_time";

impl Group {
    /// `level` is empty, or a statement that sets the isolation level.
    pub(crate) fn new(options: GroupOptions, level: &str) -> Self {
        let (xid, seconds) = (format!("'idem-{}'", random_number()), options.backstop().as_secs());
        let begin = format!(
            "ROLLBACK AND NO CHAIN NO RELEASE; \
             SET @idem_idle = @@SESSION.wait_timeout, @idem_lock = @@SESSION.innodb_lock_wait_timeout, \
               @idem_time = /*M!100100 @@SESSION.max_statement_time *//*!50720 @@SESSION.max_execution_time */, \
               SESSION wait_timeout = {seconds}, SESSION innodb_lock_wait_timeout = {seconds}, \
               SESSION /*M!100100 max_statement_time = {seconds} *//*!50720 max_execution_time = {seconds}000 */; \
             {level}XA START {xid}; "
        );
        Self {
            xid,
            begin,
            checks_turns: options.checks_turns,
            count: None,
        }
    }
}

/// How often the session has run SET, USE or ROLLBACK TO, also within a stored program or a prepared statement. `None` if the
/// server does not say. FLUSH STATUS would reset the count, but commits implicitly.
/// <https://mariadb.com/kb/en/server-status-variables/>
pub(crate) async fn count(conn: &mut MySqlConnection) -> sqlx::Result<Option<u64>> {
    let nonce = next_nonce();
    let select = format!(
        "SELECT CAST({nonce} AS UNSIGNED), IF(COUNT(*) = 3, CAST(SUM(variable_value) AS UNSIGNED), NULL) \
         FROM information_schema.session_status \
         WHERE variable_name IN ('COM_SET_OPTION', 'COM_CHANGE_DB', 'COM_ROLLBACK_TO_SAVEPOINT')"
    );
    match query(conn, select).await.whole(nonce, 1) {
        Err(sqlx::Error::Database(_)) => Ok(None),
        result => result?.first(nonce)?.try_get(1),
    }
}
