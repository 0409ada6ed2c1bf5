//! The statements on the inbox on PostgreSQL.

use std::fmt::Write as _;

use crate::backend::inbox::{InboxQueries, InboxSql};

/// Forces the planner to use indexes. The statistics of a queue are always out of date, so the planner would otherwise
/// scan the table.
pub(super) const BY_INDEX: &str = "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; \
    SET LOCAL enable_sort = off; SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; \
    SET LOCAL enable_material = off; SET LOCAL jit = off; SET LOCAL bytea_output = hex; ";

/// Selects the oldest transaction id that another session still needs, if the inbox has many dead rows. Every role may
/// read these columns. The filter includes a standby's WAL sender, which has no database. It excludes vacuum, which has
/// no user and keeps no rows alive.
const OLDEST_SNAPSHOT: &str = "SELECT oldest::text::int8 FROM ( \
      SELECT coalesce(backend_xmin, backend_xid) AS oldest FROM pg_catalog.pg_stat_activity \
      WHERE (datname = current_database() OR datname IS NULL) AND usesysid IS NOT NULL AND pid <> pg_backend_pid() \
    ) AS sessions \
    WHERE oldest IS NOT NULL AND pg_stat_get_dead_tuples('idem_inbox'::regclass) >= 10000 \
    ORDER BY age(oldest) DESC LIMIT 1";

impl InboxQueries for sqlx::Postgres {
    const INBOX: &InboxSql = &InboxSql {
        by_index: BY_INDEX,
        seek: "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off; ",
        due_index: "",
        order_by_id: |null_column| format!("{null_column}, id"),
        compare_position: |operator, due_at, id| format!("(due_at, id) {operator} ({due_at}, {id})"),
        has_id: |ids| format!("id = ANY ({})", array(ids)),
        outer_lane: "l.lane",
        // With an equality, the planner would drop the ORDER BY, and might scan another index that contains the id.
        seek_id: |id, value| format!("{id} BETWEEN {value} AND {value}"),
        list_table: |names| format!("unnest('{{{}}}'::text[]) AS lists (name)", names.join(",")),
        lane_table: |lanes| format!("unnest({}) AS l (lane)", array(lanes)),
        with_place: |time, number| format!("ARRAY[{time}, h.id, {number}]"),
        without_place: |value| format!("{value}[3]"),
        upgrade: include_str!("inbox_upgrade.sql"),
        skip_locked: "FOR UPDATE SKIP LOCKED",
        update_unlocked: |assignments, rows| change_unlocked(&format!("UPDATE idem_inbox SET {assignments}"), rows),
        delete_unlocked: |rows| change_unlocked("DELETE FROM idem_inbox", rows),
        delete: |rows| format!("DELETE FROM idem_inbox WHERE {rows}"),
        locks_gaps: false,
        oldest_snapshot: Some(OLDEST_SNAPSHOT),
        largest_value: None,
    };
}

/// Writes an array constant, which the server parses and plans much faster than a list of constants or a UNION.
fn array(numbers: &[i64]) -> String {
    let mut list = String::new();
    for number in numbers {
        let separator = if list.is_empty() { "" } else { "," };
        let _ = write!(list, "{separator}{number}");
    }
    format!("'{{{list}}}'::int8[]")
}

/// Builds an UPDATE or DELETE of those rows that are not locked.
///
/// Every index contains the column `id`, and if the statistics show an empty table, the planner may scan any of them in
/// full. Only ORDER BY makes it use the primary key. UPDATE and DELETE cannot have an order, so they find the locked
/// rows by `ctid`. They also compare the ids, because each partition of a table has its own `ctid` values.
fn change_unlocked(change: &str, rows: &str) -> String {
    format!(
        "WITH unlocked AS (SELECT ctid, id FROM idem_inbox WHERE {rows} ORDER BY id FOR UPDATE SKIP LOCKED) \
         {change} WHERE ctid = ANY (ARRAY(SELECT ctid FROM unlocked)) AND id + 0 = ANY (ARRAY(SELECT id FROM unlocked))"
    )
}
