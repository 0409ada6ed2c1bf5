//! The statements on the inbox on SQLite, which has one writer at a time, and no locks on rows.

use crate::backend::inbox::{InboxQueries, InboxSql};
use crate::backend::syntax::one_of;

impl InboxQueries for sqlx::Sqlite {
    const INBOX: &InboxSql = &InboxSql {
        by_index: "",
        seek: "",
        due_index: "",
        order_of_sleepers: "due_at, id",
        compare_position: |operator, due_at, id| format!("(due_at, id) {operator} ({due_at}, {id})"),
        has_id: |ids| one_of("id", ids),
        // Without the cast's affinity, SQLite sorts all rows of the lane to find its first.
        lane: |lane| format!("CAST({lane} AS integer)"),
        headers_contain: |text| format!("instr(headers, CAST('{text}' AS blob)) > 0"),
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
