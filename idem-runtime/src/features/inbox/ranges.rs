//! Reads only the first rows of each range of the inbox's index, so that the cost does not grow with the table.

use crate::backend::Backend;
use crate::backend::inbox::names;
use crate::features::inbox::timers::HELD;

/// Finds each pair of a queue and a handler that has rows, and returns the conditions for their rows.
pub(super) async fn handlers<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<String>> {
    let sql = DB::SYNTAX;
    let mut conditions = Vec::new();
    for queue in names::<DB>(conn, "queue", "1 = 1").await? {
        let of_queue = format!("queue = {}", sql.literal(&queue));
        for handler in names::<DB>(conn, "handler", &of_queue).await? {
            conditions.push(format!("{of_queue} AND handler = {}", sql.literal(&handler)));
        }
    }
    Ok(conditions)
}

/// Returns a subquery with the first rows that meet the condition `rows`, up to `limit` of each kind: rows without a
/// due time, held timers, rows that are due, and rows that are not due yet. The column `is_cut` is 1 for a kind that reached the
/// limit.
pub(super) fn first_rows<DB: Backend>(rows: &str, limit: u32) -> String {
    // Read the clock in a subquery, because PostgreSQL does not use an index for a direct comparison with
    // `clock_timestamp()`.
    let now = format!("(SELECT {})", DB::SYNTAX.now);
    let ranges = [
        format!("due_at IS NULL ORDER BY {}", DB::INBOX.order_of_sleepers),
        format!("due_at = {HELD} ORDER BY due_at, id"),
        format!("due_at > {HELD} AND due_at <= {now} ORDER BY due_at, id"),
        format!("due_at > {now} ORDER BY due_at, id"),
    ];
    let selects = ranges.map(|range| {
        format!(
            "SELECT r.*, CASE WHEN count(*) OVER () = {limit} THEN 1 ELSE 0 END AS is_cut FROM (\
               SELECT id, queue, handler, topic, state, owner, due_at, waits_from FROM idem_inbox {} \
               WHERE {rows} AND {range} LIMIT {limit}) AS r",
            DB::INBOX.due_index
        )
    });
    format!("({}) AS first_rows", selects.join(" UNION ALL "))
}
