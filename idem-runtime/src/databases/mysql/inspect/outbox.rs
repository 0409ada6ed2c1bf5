//! The doctor's checks of the outbox on MySQL and MariaDB: the rows of `idem_outbox_gates`, which each publishing
//! transaction locks, and that only one server numbers the events.

use sqlx::{MySql, MySqlConnection};

use crate::backend::inspect::{Inspect as _, Purpose};
use crate::backend::query::Query as _;
use crate::operating::doctor::side_tables::{is_missing, rights};
use crate::util::codes;
use crate::util::finding::Finding;

/// Returns the doctor's findings about the outbox on MySQL: several servers that assign its positions, and faults of
/// `idem_outbox_gates`. Publishers lock that table's two rows, from which the relay learns who may still commit.
pub(super) async fn examine(conn: &mut MySqlConnection, purpose: Purpose) -> sqlx::Result<Vec<Finding>> {
    const TABLE: &str = "idem_outbox_gates";
    let mut findings = Vec::from_iter(servers(conn).await?);
    findings.extend(MySql::examine_engine(conn, TABLE).await?);
    // Require the UPDATE right too. The relay never changes this table, but its `SELECT … FOR UPDATE` needs a right to
    // write.
    findings.extend(rights::<MySql>(conn, (TABLE, "gate"), &["SELECT", "UPDATE"], purpose).await?);
    let is_whole = match MySql::query(conn, format!("SELECT 1 FROM {TABLE} WHERE gate IN (0, 1)")).await {
        Ok(result) => result.rows.len() == 2,
        // A missing right is already reported above.
        Err(error) if codes::is_denied(&error) => true,
        Err(error) if is_missing(&error) => false,
        Err(error) => return Err(error),
    };
    if !is_whole {
        findings.push(Finding::error(
            "outbox-gates",
            format!(
                "`{TABLE}` or one of its two rows is missing. Without the table, no event can be published. Without \
                 one of the rows, the relay cannot advance its position in the outbox"
            ),
            format!("`{}`", MySql::SYNTAX.tables.before_outbox.trim_end().replace('\n', " ")),
        ));
    }
    Ok(findings)
}

/// Warns if several servers may assign the outbox's positions. It uses SHOW, because selecting `wsrep_on` fails on
/// MySQL, which has no such variable.
async fn servers(conn: &mut MySqlConnection) -> sqlx::Result<Option<Finding>> {
    let show = "SHOW VARIABLES WHERE Variable_name = 'auto_increment_increment' AND Value <> '1' \
        OR Variable_name = 'wsrep_on' AND Value = 'ON'";
    let Some(row) = MySql::query(conn, show.to_owned()).await?.rows.pop() else {
        return Ok(None);
    };
    Ok(Some(Finding::warning(
        "outbox-order",
        format!(
            "`{}` is {}, so several servers may be numbering the outbox's events. Events with the same ordering key \
             may be sent out of order if they are published on different nodes. In a cluster of several nodes, the \
             relay also cannot advance its position, so its reads slow down while an old snapshot is open",
            row.text(0)?,
            row.text(1)?
        ),
        "keep the outbox on a single server with `auto_increment_increment = 1`; or publish each ordering key's events on one node; or let receivers restore the order with `version`",
    )))
}
