//! Writes finished messages.

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::script::Script;
use crate::error::Error;
use crate::features::finished::row::NewMessage;
use crate::protocol::autonomous::{self, Transaction};
use crate::protocol::connection::ConnectionGuard;

/// The table of finished messages, as a service and the command line use it.
#[derive(Debug)]
pub struct FinishedMessages<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> FinishedMessages<DB> {
    /// The table that this pool reaches.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// Keeps these messages for this time, with the release that has called their handlers. After an error, some of their rows may
    /// have been written.
    pub async fn keep(&self, messages: Vec<NewMessage>, time: Duration, release: &str) -> Result<(), Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        for insert in NewMessage::inserts(DB::SYNTAX, messages, time, release) {
            autonomous::send_or(&mut guard, Script::committed(insert), Error::at_finished).await?;
        }
        Ok(())
    }

    /// Inserts a row and rolls it back, to find out whether messages can be kept.
    pub async fn check(&self) -> Result<(), Error> {
        let message = NewMessage {
            source: String::new(),
            // Replicas that start together would otherwise wait for each other's row.
            id: uuid::Uuid::now_v7().to_string(),
            message_type: String::new(),
            key: None,
            is_ignored: false,
            headers: Vec::new(),
            payload: Vec::new(),
            sent: None,
            arrival: Duration::ZERO,
            calls: Vec::new(),
        };
        let insert = NewMessage::inserts(DB::SYNTAX, vec![message], Duration::ZERO, "").pop();
        let mut tx = Transaction::begin(&self.pool).await?;
        let inserted = DB::query(tx.connection(), insert.unwrap_or_default()).await;
        tx.roll_back().await;
        inserted.map(drop).map_err(Error::at_finished)
    }
}
