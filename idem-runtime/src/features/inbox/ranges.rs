//! Reads only the first rows of each range of the inbox's index, so that the cost does not grow with the table.

use crate::backend::Backend;
use crate::backend::inbox::names;
#[cfg(feature = "effects")]
use crate::features::inbox::lists::lane;

/// Finds each pair of a queue and a handler that has rows.
async fn pairs<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<(String, String)>> {
    let mut pairs = Vec::new();
    for queue in names::<DB>(conn, "queue", "1 = 1").await? {
        let of_queue = format!("queue = {}", DB::SYNTAX.literal(&queue));
        for handler in names::<DB>(conn, "handler", &of_queue).await? {
            pairs.push((queue.clone(), handler));
        }
    }
    Ok(pairs)
}

/// Returns the condition for the rows of each pair of a queue and a handler that has any.
pub(super) async fn handlers<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<String>> {
    let sql = DB::SYNTAX;
    let mut conditions = Vec::new();
    for (queue, handler) in pairs::<DB>(conn).await? {
        conditions.push(format!(
            "queue = {} AND handler = {}",
            sql.literal(&queue),
            sql.literal(&handler)
        ));
    }
    Ok(conditions)
}

/// Returns all lanes in which there may be rows with one of these ordering keys.
#[cfg(feature = "effects")]
pub(crate) async fn lanes_of_keys<DB: Backend>(conn: &mut DB::Connection, keys: &[String]) -> sqlx::Result<Vec<i64>> {
    let mut lanes = Vec::new();
    for (queue, handler) in pairs::<DB>(conn).await? {
        lanes.extend(keys.iter().map(|key| lane(&queue, &handler, key.as_bytes())));
    }
    Ok(lanes)
}

/// Returns a subquery with the first rows that meet the condition `rows`, up to `limit` of each kind: rows without a
/// due time, rows that are due, and rows that are not due yet. The column `is_cut` is 1 for a kind that reached the
/// limit.
pub(super) fn first_rows<DB: Backend>(rows: &str, limit: u32) -> String {
    // Read the clock in a subquery, because PostgreSQL does not use an index for a direct comparison with
    // `clock_timestamp()`.
    let now = format!("(SELECT {})", DB::SYNTAX.now);
    let ranges = [
        format!("due_at IS NULL ORDER BY {}", (DB::INBOX.order_by_id)("due_at")),
        format!("due_at <= {now} ORDER BY due_at, id"),
        format!("due_at > {now} ORDER BY due_at, id"),
    ];
    let selects = ranges.map(|range| {
        format!(
            "SELECT r.*, CASE WHEN count(*) OVER () = {limit} THEN 1 ELSE 0 END AS is_cut FROM (\
               SELECT id, queue, handler, topic, state, leased_by, due_at, waits_from FROM idem_inbox {} \
               WHERE {rows} AND {range} LIMIT {limit}) AS r",
            DB::INBOX.due_index
        )
    });
    format!("({}) AS first_rows", selects.join(" UNION ALL "))
}
