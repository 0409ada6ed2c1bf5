//! Counts the waiting copies.

use crate::backend::Backend;
use crate::error::Error;
use crate::inbox::queue::Queue;
use crate::inbox::statements::{read, run};

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// How many copies wait for each handler.
    pub async fn copies(&self) -> Result<Vec<(String, u64)>, Error> {
        let select = format!(
            "SELECT handler, count(*) FROM idem_inbox WHERE queue = {} AND handler > '' GROUP BY handler",
            DB::SYNTAX.text(self.name())
        );
        let rows = run(&self.pool, &[select]).await?.rows;
        read(&rows, |row| Ok((row.text(0)?, row.number(1)?.unsigned_abs())))
    }
}
