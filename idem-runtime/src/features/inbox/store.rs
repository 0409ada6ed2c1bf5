//! Inserts rows in transactions of their own.

use std::time::{Duration, SystemTime};

use sqlx::Connection as _;

use crate::backend::Backend;
use crate::backend::route::tenant_of;
use crate::error::Error;
use crate::event::draft::Event;
use crate::features::inbox::announcements::wake;
use crate::features::inbox::queue::{MOST_ROWS, Queue};
use crate::features::inbox::row::NewRow;
use crate::features::inbox::statements::LARGE;
use crate::protocol::autonomous::{self, Transaction};

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Inserts and commits the rows, in this order.
    pub async fn put(&self, rows: &[NewRow]) -> Result<(), Error> {
        self.store(rows.to_vec()).await
    }

    /// Like [`put`](Self::put), but needs memory for only two copies of a large row.
    pub async fn store(&self, rows: Vec<NewRow>) -> Result<(), Error> {
        let has_due_message = rows.iter().any(NewRow::is_due_message);
        if rows.len() > MOST_ROWS || rows.iter().any(is_large) {
            self.store_in_parts(rows).await?;
        } else if !rows.is_empty() {
            autonomous::run_on_or(&self.pool, self.insert(rows)?, Error::at_inbox).await?;
        }
        wake(tenant_of(&self.pool).as_ref());
        if has_due_message {
            self.notify_others(None);
        }
        Ok(())
    }

    /// Inserts each large row with a statement of its own, all in one transaction.
    async fn store_in_parts(&self, mut rows: Vec<NewRow>) -> Result<(), Error> {
        let mut tx = Transaction::begin(&self.pool).await?;
        let mut stored = Ok(());
        while stored.is_ok() && !rows.is_empty() {
            let count = rows.iter().position(is_large).unwrap_or(rows.len());
            let insert = self.insert(rows.drain(..count.clamp(1, MOST_ROWS)).collect())?;
            stored = DB::query(tx.connection(), insert).await.map(drop);
        }
        tx.connection().shrink_buffers();
        tx.end(stored, Error::at_inbox).await
    }

    /// Inserts a row and rolls it back, to find out whether messages can be stored.
    pub async fn check_insert(&self) -> Result<(), Error> {
        let later = SystemTime::now() + Duration::from_hours(24);
        let row = NewRow::message(self.name(), "check", Event::new("check", &()).not_before(later))?;
        let insert = self.insert(vec![row])?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let inserted = DB::query(tx.connection(), insert).await;
        tx.roll_back().await;
        inserted.map(drop).map_err(Error::at_inbox)
    }
}

fn is_large(row: &NewRow) -> bool {
    row.bytes() > LARGE
}
