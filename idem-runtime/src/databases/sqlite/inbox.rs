//! The statements on the inbox on SQLite, which has one writer at a time, and no locks on rows.

use crate::backend::inbox::{InboxQueries, InboxSql, union_of_lanes};
use crate::backend::syntax::one_of;

impl InboxQueries for sqlx::Sqlite {
    const INBOX: &InboxSql = &InboxSql {
        by_index: "",
        seek: "",
        due_index: "",
        order_by_id: |null_column| format!("{null_column}, id"),
        compare_position: |operator, due_at, id| format!("(due_at, id) {operator} ({due_at}, {id})"),
        has_id: |ids| one_of("id", ids),
        // Without the cast's affinity, SQLite sorts all rows of the lane to find its first.
        outer_lane: "CAST(l.lane AS integer)",
        seek_id: |id, value| format!("{id} = {value}"),
        list_table: |names| {
            let rows = Vec::from_iter(
                names
                    .iter()
                    .map(|name| format!("SELECT CAST('{name}' AS text) AS name")),
            );
            format!("({}) AS lists", rows.join(" UNION ALL "))
        },
        lane_table: union_of_lanes,
        with_place: |time, number| format!("printf('%019d%019d%d', {time}, h.id, {number})"),
        without_place: |value| format!("CAST(substr({value}, 39) AS integer)"),
        upgrade: include_str!("inbox_upgrade.sql"),
        skip_locked: "",
        update_unlocked: |assignments, rows| format!("UPDATE idem_inbox SET {assignments} WHERE {rows}"),
        delete_unlocked: delete,
        delete,
        locks_gaps: false,
        oldest_snapshot: None,
        largest_value: None,
    };
}

fn delete(rows: &str) -> String {
    format!("DELETE FROM idem_inbox WHERE {rows}")
}
