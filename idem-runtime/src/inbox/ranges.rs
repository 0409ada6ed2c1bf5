//! Reads only the first rows of each range of the inbox's index, so that the cost does not grow with the table.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::Syntax;
use crate::error::Error;
use crate::inbox::statements::{read, run};

/// How many pairs of a queue and a handler are read at most.
const MOST_HANDLERS: usize = 1000;

/// Finds each pair of a queue and a handler that has rows, at the cost of two look-ups in the index. Returns the
/// conditions for their rows.
pub(super) async fn handlers<DB: Backend>(pool: &Pool<DB>) -> Result<Vec<String>, Error> {
    let first =
        |rows: &str| format!("SELECT queue, handler FROM idem_inbox WHERE {rows} ORDER BY queue, handler LIMIT 1");
    let mut handlers = Vec::new();
    let mut next = vec![first("1 = 1")];
    while handlers.len() < MOST_HANDLERS {
        let rows = run(pool, &next).await?.rows;
        let names = read(&rows, |row| Ok([row.text(0)?, row.text(1)?]))?;
        let Some(names) = names.into_iter().next() else { break };
        let [queue, handler] = names.map(|name| DB::SYNTAX.text(&name));
        handlers.push(format!("queue = {queue} AND handler = {handler}"));
        next = vec![
            first(&format!("queue = {queue} AND handler > {handler}")),
            first(&format!("queue > {queue}")),
        ];
    }
    Ok(handlers)
}

/// A table of one handler's `rows`: up to `limit` that sleep, that are due, and that are not due yet. The column `is_cut`
/// is 1 in a range that has reached the limit.
pub(super) fn first_rows(sql: &Syntax, rows: &str, limit: u32) -> String {
    // PostgreSQL only uses its clock for an index if a subquery reads it.
    let now = format!("(SELECT {})", sql.now);
    let ranges = ["IS NULL".to_owned(), format!("<= {now}"), format!("> {now}")].map(|range| {
        format!(
            "SELECT r.*, CASE WHEN count(*) OVER () = {limit} THEN 1 ELSE 0 END AS is_cut FROM (\
               SELECT id, queue, handler, state, owner, due_at, waits_from FROM idem_inbox \
               WHERE {rows} AND due_at {range} ORDER BY due_at, id LIMIT {limit}) AS r"
        )
    });
    format!("({}) AS first_rows", ranges.join(" UNION ALL "))
}
