//! The statements on the inbox on MySQL and MariaDB.
//!
//! The statements that update and delete rows must not scan the table, because a scan waits for every row that an open
//! transaction has inserted. The optimizer would scan a small table, so they force the primary key, and add a condition
//! on a column outside any index (`size >= 0`).

use crate::backend::inbox::{InboxQueries, InboxSql, union_of_lanes};
use crate::backend::syntax::one_of;

/// Turns `sql_safe_updates` off for one statement, because MariaDB would refuse these forms of UPDATE and DELETE.
const ALLOW: &str = "/*M!100102 SET STATEMENT sql_safe_updates = 0 FOR */";

const DUE_INDEX: &str = "FORCE INDEX (idem_inbox_due)";
const LANE_INDEX: &str = "FORCE INDEX (idem_inbox_lane)";

impl InboxQueries for sqlx::MySql {
    const INBOX: &InboxSql = &InboxSql {
        by_index: "",
        seek: "",
        // Force the index, because MariaDB may otherwise search only by queue and handler, and then read all their
        // rows.
        due_index: DUE_INDEX,
        order_by_id: |_| "id".to_owned(),
        compare_position: |operator, due_at, id| {
            let strict = operator.trim_end_matches('=');
            format!("(due_at {strict} {due_at} OR (due_at = {due_at} AND id {operator} {id}))")
        },
        has_id: |ids| one_of("id", ids),
        outer_lane: "l.lane",
        seek_id: |id, value| format!("{id} = {value}"),
        list_table: |names| {
            let rows = Vec::from_iter(names.iter().map(|name| format!("SELECT _binary'{name}' AS name")));
            format!("({}) AS lists", rows.join(" UNION ALL "))
        },
        lane_table: union_of_lanes,
        with_place: |time, number| format!("concat(lpad({time}, 19, '0'), lpad(h.id, 19, '0'), {number})"),
        without_place: |value| format!("CAST(substr({value}, 39) AS SIGNED)"),
        upgrade: include_str!("inbox_upgrade.sql"),
        skip_locked: "FOR UPDATE SKIP LOCKED",
        update_unlocked: |assignments, rows| {
            format!("{ALLOW} UPDATE {} SET {assignments} WHERE i.size >= 0", unlocked(rows))
        },
        delete_unlocked: |rows| format!("{ALLOW} DELETE i FROM {} WHERE i.size >= 0", unlocked(rows)),
        delete: |rows| {
            format!("{ALLOW} DELETE i FROM idem_inbox AS i FORCE INDEX (PRIMARY) WHERE {rows} AND i.size >= 0")
        },
        locks_gaps: true,
        oldest_snapshot: None,
        // A payload must fit into one packet, and into a `mediumblob` column, which holds 16,777,215 bytes.
        largest_value: Some("SELECT CAST(LEAST(@@max_allowed_packet, 16777215) AS SIGNED) LIMIT 1"),
    };
}

/// Removes the hints that name the inbox's indexes. Returns `None` if the statements have none. No user's text can look
/// like a hint, because constants are written in hexadecimal.
pub(super) fn without_index_names(statements: &str) -> Option<String> {
    if !statements.contains(DUE_INDEX) && !statements.contains(LANE_INDEX) {
        return None;
    }
    Some(statements.replace(DUE_INDEX, "").replace(LANE_INDEX, ""))
}

/// Joins the rows that could be locked with the table, as `i`. The LIMIT keeps the optimizer from merging the subquery
/// into the outer statement, which would then wait for locks.
fn unlocked(rows: &str) -> String {
    format!(
        "(SELECT id AS unlocked_id FROM idem_inbox FORCE INDEX (PRIMARY) WHERE {rows} \
           LIMIT 1000000 FOR UPDATE SKIP LOCKED) AS unlocked \
         STRAIGHT_JOIN idem_inbox AS i FORCE INDEX (PRIMARY) ON i.id = unlocked_id"
    )
}
