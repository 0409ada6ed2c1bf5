//! Inserts rows in transactions of their own.

use std::time::{Duration, SystemTime};

use crate::backend::Backend;
use crate::backend::data;
use crate::backend::route::tenant_of;
use crate::error::Error;
use crate::event::draft::{Event, label};
use crate::features::inbox::announcements::wake;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::row::NewRow;
use crate::features::inbox::statements::LARGE;
use crate::protocol::autonomous::{self, Transaction};

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Inserts and commits the rows, in this order.
    pub async fn put(&self, rows: &[NewRow]) -> Result<(), Error> {
        autonomous::run_on_or(&self.pool, &self.insert(rows)?, Error::at_inbox).await?;
        wake(tenant_of(&self.pool).as_ref());
        if rows.iter().any(NewRow::is_due_message) {
            self.notify_others(None);
        }
        Ok(())
    }

    /// Like [`put`](Self::put), but needs memory for only two copies of a large row.
    pub async fn store(&self, mut rows: Vec<NewRow>) -> Result<(), Error> {
        let is_large = |row: &NewRow| row.bytes() > LARGE;
        if !rows.iter().any(is_large) {
            return self.put(&rows).await;
        }

        let queue = label("inbox", self.name().to_owned())?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let has_due_message = rows.iter().any(NewRow::is_due_message);
        let mut stored = Ok(());
        while stored.is_ok() && !rows.is_empty() {
            stored = match rows.iter().position(is_large).unwrap_or(rows.len()) {
                0 => insert_large::<DB>(tx.connection(), &queue, rows.remove(0)).await,
                small => {
                    let insert = self.insert(&rows.drain(..small).collect::<Vec<_>>())?;
                    DB::query(tx.connection(), insert).await.map(drop)
                }
            };
        }
        tx.end(stored, Error::at_inbox).await?;
        wake(tenant_of(&self.pool).as_ref());
        if has_due_message {
            self.notify_others(None);
        }
        Ok(())
    }

    /// Inserts a row and rolls it back, to find out whether messages can be stored.
    pub async fn check_insert(&self) -> Result<(), Error> {
        let later = SystemTime::now() + Duration::from_hours(24);
        let row = NewRow::message(self.name(), "check", Event::new("check", &()).not_before(later))?;
        let insert = self.insert(&[row])?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let inserted = DB::query(tx.connection(), insert).await;
        tx.roll_back().await;
        inserted.map(drop).map_err(Error::at_inbox)
    }
}

/// Inserts one row, with its data as the statement's own parameters.
async fn insert_large<DB: Backend>(conn: &mut DB::Connection, queue: &str, row: NewRow) -> sqlx::Result<()> {
    let (row, payload) = row.into_values_and_payload(DB::SYNTAX, queue);
    let mut values = Vec::new();
    let row = data::take(&row, |value| {
        values.push(value);
        (DB::INBOX.parameter)(values.len())
    })?;

    // The payload is the last column.
    if let Some(last) = values.last_mut() {
        last.bytes = payload;
    }
    let insert = format!("INSERT INTO idem_inbox ({}) VALUES {row}", NewRow::COLUMNS);
    DB::execute_with(conn, insert, values).await
}
