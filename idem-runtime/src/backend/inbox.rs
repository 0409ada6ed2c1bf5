//! The statements on the inbox that differ between databases, and a cheap way to list the inbox's queues and handlers.
//!
//! The pruner reads the inbox even in a program that lacks the feature `outbox`.
//!
//! Only the first row of a *lane*, the queue of one key, is leased, and those behind it *sleep* without a due time, so
//! a blocked key costs other keys nothing. No lock is held between statements. A lease that is lost causes a second
//! delivery, which the claim stops; the pruner keeps claims for as long as such a row waits.
//!
//! No statement of a consumer's loop waits for a row. Each change names its rows by their ids and skips those that are
//! locked, and a settlement or a wake-up that was skipped is repeated.

use crate::backend::query::Query;
use crate::backend::script::Script;

/// The longest pause, in milliseconds, before a delayed message that waits for the outbox is due again.
pub(crate) const LONGEST_OUTBOX_PAUSE: i64 = 15_000;

/// What the inbox needs from a database.
pub trait InboxQueries: Query {
    /// The database's own SQL for the inbox.
    const INBOX: &InboxSql;
}

/// The parts of the inbox's SQL that each database spells differently. Each condition `rows` names rows by their `id`.
#[cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "the pruner only reads"))]
pub struct InboxSql {
    /// Settings that precede a transaction's statements, so that the planner uses the indexes.
    pub(crate) by_index: &'static str,
    /// Those of the settings that statements need if they have no join, and return no bytes.
    pub(crate) seek: &'static str,
    /// The hint that follows the table's name or alias, so that a read seeks in the index of due rows.
    pub(crate) due_index: &'static str,
    /// Builds the ORDER BY columns that sort rows by id if this column of their index is null, in a form that the index can serve.
    pub(crate) order_by_id: fn(null_column: &str) -> String,
    /// Builds the comparison of a row's due time and id with these, in a form that the index can serve. The operator is
    /// `<` or `>=`.
    pub(crate) compare_position: fn(operator: &str, due_at: i64, id: i64) -> String,
    /// Builds the condition that a row has one of these ids.
    pub(crate) has_id: fn(ids: &[i64]) -> String,
    /// `l.lane`, in a form that a subquery can seek in the index.
    pub(crate) outer_lane: &'static str,
    /// Builds the condition that a row's id, which is named first, has this value. With an ORDER BY, it seeks in the primary key.
    pub(crate) seek_id: fn(id: &str, value: &str) -> String,
    /// Writes the table `lists`, with these values in its column `name`, which is then compared with the indexed column `list`.
    pub(crate) list_table: fn(names: &[&str]) -> String,
    /// Writes the table `l`, with these values in its column `lane`.
    pub(crate) lane_table: fn(lanes: &[i64]) -> String,
    /// Combines a number with a time and the id of the row `h`, into a value that sorts by those two.
    pub(crate) with_place: fn(time: &str, number: &str) -> String,
    /// Takes the number from such a value.
    pub(crate) without_place: fn(value: &str) -> String,
    /// The DDL that upgrades the table from its first version.
    pub(crate) upgrade: &'static str,
    /// Makes a SELECT pass over locked rows.
    pub(crate) skip_locked: &'static str,
    /// Updates those of the rows that are not locked. It touches no other row.
    pub(crate) update_unlocked: fn(assignments: &str, rows: &str) -> String,
    /// Deletes those of the rows that are not locked. It touches no other row.
    pub(crate) delete_unlocked: fn(rows: &str) -> String,
    /// Deletes the rows, and waits for their locks. It locks no other row, and no gap.
    pub(crate) delete: fn(rows: &str) -> String,
    /// Whether a locking read in the user's transaction also locks the gaps of the index that it searches.
    pub(crate) locks_gaps: bool,
    /// A query that returns a number identifying the server's oldest snapshot, but only if the table has many dead
    /// rows. `None` if an ordinary user cannot find that out.
    pub(crate) oldest_snapshot: Option<&'static str>,
    /// A query for the maximum size in bytes of a value, as limited by the column's type and the size of a statement.
    /// `None` if that limit exceeds the largest allowed message.
    pub(crate) largest_value: Option<&'static str>,
}

/// Writes [`InboxSql::lane_table`] for a database without arrays.
#[allow(dead_code, reason = "not every build has such a database")]
pub(crate) fn union_of_lanes(lanes: &[i64]) -> String {
    let rows: Vec<String> = lanes.iter().map(|lane| format!("SELECT {lane} AS lane")).collect();
    format!("({}) AS l", rows.join(" UNION ALL "))
}

/// Wraps a query in a transaction of its own, in which the planner uses the indexes.
pub(crate) fn indexed<DB: InboxQueries>(select: &str) -> Script {
    Script::committed([DB::INBOX.by_index, select].concat())
}

/// Lists the distinct values of `queue`, or those of `handler` under a condition that names one queue.
pub(crate) async fn names<DB: InboxQueries>(
    conn: &mut DB::Connection,
    column: &str,
    condition: &str,
) -> sqlx::Result<Vec<String>> {
    let mut names: Vec<String> = Vec::new();
    loop {
        let select = next_name::<DB>(column, condition, names.last().map(String::as_str));
        match DB::query(conn, select).await?.rows.pop() {
            Some(row) => names.push(row.text(0)?),
            None => return Ok(names),
        }
    }
}

/// Returns the query for the first of those [`names`], or for the one after `previous`. It costs one index lookup, whereas
/// DISTINCT would read all rows.
pub(crate) fn next_name<DB: InboxQueries>(column: &str, condition: &str, previous: Option<&str>) -> Script {
    let bound = match previous {
        Some(name) => format!("> {}", DB::SYNTAX.literal(name)),
        None => ">= ''".to_owned(),
    };
    indexed::<DB>(&format!(
        "SELECT {column} FROM idem_inbox {} WHERE {condition} AND {column} {bound} ORDER BY {column} LIMIT 1",
        DB::INBOX.due_index
    ))
}
