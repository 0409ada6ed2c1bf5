//! The queries with which a service monitors the inbox's table: whether it exists, how many messages wait for each
//! handler, whether rows are dated in the future, and whether an old snapshot keeps dead rows.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::inbox::next_name;
use crate::error::Error;
use crate::features::background::poll::{self, Question, exists};
use crate::features::inbox::entry::State;
use crate::features::inbox::lists::STARTED;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::statements::{numbers, read, run, run_by_index};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Fails if the table is missing, or may not be read.
    pub async fn check_table(&self) -> Result<(), Error> {
        let select = "SELECT id FROM idem_inbox WHERE 1 = 0".to_owned();
        run(&self.pool, &[select]).await.map(drop)
    }

    /// Lists the handlers that have *copies*: messages that wait in the inbox for that handler alone. Each name costs one
    /// index lookup.
    pub async fn handlers_with_copies(&self) -> Result<Vec<String>, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let of_queue = format!("queue = {}", DB::SYNTAX.literal(self.name()));
        let mut handlers: Vec<String> = Vec::new();
        loop {
            // The rows for all handlers have the empty name.
            let previous = handlers.last().map_or("", String::as_str);
            let select = next_name::<DB>("handler", &of_queue, Some(previous));
            let found = autonomous::send_or(&mut guard, select, Error::at_inbox).await?;
            match read(&found.rows, |row| row.text(0))?.pop() {
                Some(handler) => handlers.push(handler),
                None => return Ok(handlers),
            }
        }
    }

    /// Counts the copies of these handlers. This reads all of them and may be slow, so nothing should wait for it.
    pub async fn count_copies(&self, handlers: &[String]) -> Result<u64, Error> {
        let due_index = DB::INBOX.due_index;
        let count = |handler: &String| {
            format!(
                "SELECT count(*) FROM idem_inbox {due_index} WHERE {}",
                self.rows_of(handler)
            )
        };
        let counts: Vec<String> = handlers.iter().map(count).collect();
        let counts = numbers(&run_by_index(&self.pool, &counts).await?.rows)?;
        Ok(counts.into_iter().map(i64::unsigned_abs).sum())
    }

    /// Whether a message, or one of these handlers' copies, is in the state [`State::Postdated`]. It reads only the first rows of each.
    pub async fn has_postdated_rows(&self, handlers: &[&str]) -> Result<bool, Error> {
        let mut sources = vec![self.postdated_among_undelayed()];
        sources.extend([""].iter().chain(handlers).map(|handler| self.postdated_rows(handler)));
        let selects: Vec<String> = sources
            .iter()
            .map(|rows| format!("SELECT 1 FROM {rows} LIMIT 1"))
            .collect();
        Ok(!run_by_index(&self.pool, &[selects.join("; ")]).await?.rows.is_empty())
    }

    /// Finds the postdated rows that many delayed messages hide from [`postdated_rows`](Self::postdated_rows).
    fn postdated_among_undelayed(&self) -> String {
        format!(
            "(SELECT waits_from, state, queue FROM idem_inbox WHERE list IN ('message', 'event', '{STARTED}') \
               ORDER BY list, lane LIMIT 1000) AS next_rows WHERE queue = {} AND {}",
            DB::SYNTAX.literal(self.name()),
            State::is_postdated(DB::SYNTAX)
        )
    }

    /// Finds the postdated rows among those that will be due next, whatever backlog there is.
    fn postdated_rows(&self, handler: &str) -> String {
        format!(
            "(SELECT waits_from, state FROM idem_inbox {} WHERE {} AND due_at > (SELECT {}) \
               ORDER BY due_at, id LIMIT 1000) AS next_rows WHERE {}",
            DB::INBOX.due_index,
            self.rows_of(handler),
            DB::SYNTAX.now,
            State::is_postdated(DB::SYNTAX)
        )
    }

    /// Waits until one of the queries above may find something. It checks for copies at this interval, and less often for
    /// the rest. It only adds to the poll that all idle loops share.
    pub async fn rest_from_counting(&self, every: Duration) {
        let copies = format!(
            "idem_inbox {} WHERE queue = {} AND handler > ''",
            DB::INBOX.due_index,
            DB::SYNTAX.literal(self.name())
        );
        let mut questions = vec![
            Question::new(every, exists(&copies)),
            Question::new(every * 3, exists(&self.postdated_rows(""))),
            Question::new(every * 3, exists(&self.postdated_among_undelayed())),
        ];
        if let Some(select) = DB::INBOX.oldest_snapshot {
            questions.push(Question::new(every * 6, format!("EXISTS ({select})")));
        }
        poll::until(&self.pool, &questions).await;
    }

    /// Returns a number that identifies the server's oldest snapshot. Returns `None` if the table has few dead rows, or
    /// the database does not report snapshots.
    pub async fn oldest_snapshot(&self) -> Result<Option<i64>, Error> {
        let Some(select) = DB::INBOX.oldest_snapshot else {
            return Ok(None);
        };
        Ok(numbers(&run(&self.pool, &[select.to_owned()]).await?.rows)?.pop())
    }
}
