//! Cancels a delayed message.

use crate::backend::Backend;
use crate::error::Error;
use crate::inbox::queue::Queue;

impl<DB: Backend> Queue<DB> {
    /// Removes the delayed message with this id, in your transaction. Returns `true` if that was in time: no handler has
    /// got the message, and none will once you commit. `false` also stands for an id that was never sent.
    ///
    /// While your transaction is open, the inbox waits for it if the message becomes due.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]
    pub async fn cancel(&self, transaction: &mut DB::Connection, id: &str) -> Result<bool, Error> {
        let sql = DB::SYNTAX;
        // The expression keeps the planner from reading the whole queue by its other index.
        let rows = format!(
            "message_id = {} AND coalesce(queue, '') = {}",
            sql.text(id),
            sql.text(self.name())
        );
        let cancelled = async {
            let delete = format!("DELETE FROM idem_inbox WHERE {rows} AND state = 'delayed' AND is_fresh = 1");
            let is_removed = DB::query(transaction, delete).await?.changed > 0;
            let others = DB::query(transaction, format!("SELECT id FROM idem_inbox WHERE {rows} LIMIT 1")).await?;
            Ok(is_removed && others.rows.is_empty())
        };
        cancelled.await.map_err(Error::at_inbox)
    }
}
