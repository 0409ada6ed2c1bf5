//! What keeps the members of a group from harming each other on MySQL and MariaDB.
//!
//! A group's transaction is an XA transaction, in which COMMIT, ROLLBACK and every statement that commits implicitly
//! fail: <https://dev.mysql.com/doc/refman/8.4/en/xa-states.html>. It is never prepared, so it ends with its connection.

use crate::backend::options::GroupOptions;
use crate::backend::transactions::random_number;

#[derive(Debug)]
pub(crate) struct Group {
    /// The transaction's id, as a constant.
    pub(crate) xid: String,
    /// Replaces the empty transaction that sqlx has begun.
    pub(crate) begin: String,
}

/// Continues a SET, and restores the session's own limits.
pub(crate) const LIFT_LIMITS: &str = ", SESSION wait_timeout = @idem_idle, SESSION innodb_lock_wait_timeout = @idem_lock, \
    SESSION /*M!100100 max_statement_time *//*!50720 max_execution_time */ = @idem_time";

/// Makes the statement after it fail with [`WRONG_VALUE`], unless the session has the database and the role with which the
/// group began, and a running clock. The variable that it sets does not matter.
pub(crate) const IF_SAME_SESSION: &str = "SET STATEMENT sql_warnings = IF(\
    BINARY DATABASE() <=> BINARY @idem_database AND BINARY CURRENT_ROLE() <=> BINARY @idem_role \
    AND ABS(TIMESTAMPDIFF(SECOND, NOW(6), SYSDATE(6))) < 1, 0, 2) FOR";

pub(crate) const WRONG_VALUE: u16 = 1231;

impl Group {
    /// `level` is empty, or a statement that sets the isolation level.
    pub(crate) fn new(options: GroupOptions, level: &str) -> Self {
        let (xid, seconds) = (format!("'idem-{}'", random_number()), options.backstop().as_secs());
        let begin = format!(
            "ROLLBACK AND NO CHAIN NO RELEASE; \
             SET @idem_database = DATABASE(), @idem_role = CURRENT_ROLE(), \
               @idem_idle = @@SESSION.wait_timeout, @idem_lock = @@SESSION.innodb_lock_wait_timeout, \
               @idem_time = /*M!100100 @@SESSION.max_statement_time *//*!50720 @@SESSION.max_execution_time */, \
               SESSION wait_timeout = {seconds}, SESSION innodb_lock_wait_timeout = {seconds}, \
               SESSION /*M!100100 max_statement_time = {seconds} *//*!50720 max_execution_time = {seconds}000 */; \
             {level}XA START {xid}; "
        );
        Self { xid, begin }
    }
}
