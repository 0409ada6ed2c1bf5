//! What a service asks about the table as a whole: whether it exists, how many copies wait, and what keeps its dead rows.

use crate::backend::Backend;
use crate::error::Error;
use crate::inbox::queue::Queue;
use crate::inbox::statements::{numbers, read, run, run_by_index};

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Fails if the table is missing, or may not be read. It reads no row.
    pub async fn check_table(&self) -> Result<(), Error> {
        let select = "SELECT id FROM idem_inbox WHERE 1 = 0".to_owned();
        run(&self.pool, &[select]).await.map(drop)
    }

    /// How many copies wait for each handler. It reads all copies, so nothing may wait for it.
    pub async fn copies(&self) -> Result<Vec<(String, u64)>, Error> {
        let select = format!(
            "SELECT handler, count(*) FROM idem_inbox {} WHERE queue = {} AND handler > '' GROUP BY handler",
            DB::INBOX.due_index,
            DB::SYNTAX.text(self.name())
        );
        let rows = run_by_index(&self.pool, &[select]).await?.rows;
        read(&rows, |row| Ok((row.text(0)?, row.number(1)?.unsigned_abs())))
    }

    /// A number that stands for the oldest snapshot, if the table has many dead rows, and the database tells.
    pub async fn oldest_snapshot(&self) -> Result<Option<i64>, Error> {
        let Some(select) = DB::INBOX.oldest_snapshot else {
            return Ok(None);
        };
        Ok(numbers(&run(&self.pool, &[select.to_owned()]).await?.rows)?.pop())
    }
}
