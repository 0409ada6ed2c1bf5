//! Finds the copies that wait for a *sibling*, an earlier handler's copy of the same message, and no longer have to.
//!
//! Such a copy is woken when its sibling is settled. That does not happen if the earlier handler is paused or hangs, if
//! the copy is locked at that moment, if the process dies first, or if the routes change. This check notices all of
//! those by reading alone.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::inbox::entry::State;
use crate::features::inbox::lists::{LaneOf, UNORDERED, on_first_row};
use crate::features::inbox::queue::Queue;
use crate::features::inbox::statements::{numbers, run_by_index};

/// Two handlers that share messages, in the order of today's routes. Their copies may have been stored under other routes.
#[derive(Debug)]
pub struct HandlerOrder {
    /// The consumer of the handler that goes first.
    pub earlier: &'static str,
    /// The consumer of the handler that waits for it.
    pub later: &'static str,
    /// The types of messages for which it does not wait.
    pub except: Vec<String>,
}

/// What a process knows about the handlers that copies wait for.
#[derive(Debug)]
pub struct Siblings<'a> {
    /// The handlers whose copies are checked.
    pub handlers: &'a [&'a str],
    /// Who waits for whom, without the earlier handlers that are not worth waiting for.
    pub orders: &'a [&'a HandlerOrder],
    /// The ids of the copies whose calls are not worth waiting for.
    pub hung: &'a [i64],
    /// A copy that is due within this time is left to its timer.
    pub due_after: Duration,
}

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Returns the ids of the copies whose wait for a sibling has ended, or `None` if no copy waits for one.
    pub async fn released_by_siblings(&self, siblings: &Siblings<'_>) -> Result<Option<Vec<i64>>, Error> {
        let sql = DB::SYNTAX;
        let waiting = format!(
            "idem_inbox AS w {} WHERE w.queue = {} AND {} AND w.due_at > (SELECT {} + {}) AND w.state = '{}' AND w.leased_by = 0",
            DB::INBOX.due_index,
            sql.literal(self.name()),
            one_of("w.handler", siblings.handlers.iter().map(|name| sql.literal(name))),
            sql.now,
            siblings.due_after.as_millis(),
            State::Behind.name(),
        );

        // A sibling is worth waiting for unless the first row of its lane has failed or hangs. The expressions around the
        // other columns leave the planner only the index on `message_id`.
        let is_moving = format!(
            "CASE WHEN h.state IN ('{}', '{}') AND NOT ({}) THEN 1 ELSE 0 END",
            State::Ready.name(),
            State::Behind.name(),
            one_of("h.id", siblings.hung),
        );
        let mut goes_first = vec!["WHEN 1 = 0 THEN 0".to_owned()];
        for order in siblings.orders {
            goes_first.push(format!(
                "WHEN l.handler = {} AND w.handler = {} AND NOT ({}) THEN 1",
                sql.literal(order.earlier),
                sql.literal(order.later),
                one_of("w.topic", order.except.iter().map(|kind| sql.literal(kind))),
            ));
        }
        let sibling = format!(
            "SELECT 1 FROM idem_inbox AS l WHERE l.message_id = w.message_id AND {} AND l.id + 0 < w.id \
             AND l.list <> '{UNORDERED}' AND CASE {} END = 1 AND {} = 1 LIMIT 1",
            self.is_in_queue(),
            goes_first.join(" "),
            on_first_row::<DB>(LaneOf::Copies, &is_moving),
        );

        let selects =
            format!("SELECT (SELECT w.id FROM {waiting} LIMIT 1); SELECT w.id FROM {waiting} AND ({sibling}) IS NULL");
        let rows = run_by_index(&self.pool, &[selects]).await?.rows;
        let (any, released) = rows.split_at(rows.len().min(1));
        if numbers(any)?.is_empty() {
            return Ok(None);
        }
        numbers(released).map(Some)
    }
}
