//! Remembers which webhook senders have sent a live event, so that all processes leave out their test events.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::declarations::DECLARATIONS;
use crate::error::Error;
use crate::features::declarations::record::{ConsumerRecord, LiveSender, OUTBOX};
use crate::features::declarations::table::{Snapshot, failed};
use crate::features::effects::key::namespace;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes;

fn entry(sender: &str) -> LiveSender {
    LiveSender {
        namespace: namespace().unwrap_or_default().to_owned(),
        sender: sender.to_owned(),
    }
}

/// Whether the sender is recorded as live in this process's namespace.
///
/// # Errors
///
/// If the database fails. A table that cannot be used counts as empty.
pub async fn is_live<DB: Backend>(pool: &Pool<DB>, sender: &str) -> Result<bool, Error> {
    let select = format!(
        "SELECT record FROM idem_declarations WHERE consumer = {}",
        DB::SYNTAX.literal(OUTBOX)
    );
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let found = autonomous::run_if_possible(&mut guard, &DECLARATIONS, &select).await?;
    let Some(row) = found.and_then(|mut found| found.rows.pop()) else {
        return Ok(false);
    };
    let record: ConsumerRecord = serde_json::from_str(&row.text(0).map_err(failed)?).unwrap_or_default();
    Ok(record.live_senders.contains(&entry(sender)))
}

/// Records the sender as live in this process's namespace.
///
/// # Errors
///
/// If the database fails. Nothing is recorded in a table that cannot be used.
pub async fn record_as_live<DB: Backend>(pool: &Pool<DB>, sender: &str) -> Result<(), Error> {
    loop {
        let Some(stored) = Snapshot::read(&mut ConnectionGuard::acquire(pool).await?).await? else {
            return Ok(());
        };
        let mut next = stored.clone();
        let record = next.records.entry(OUTBOX.to_owned()).or_default();
        if !record.live_senders.insert(entry(sender)) {
            return Ok(());
        }
        match stored.replace(pool, &next, &[]).await {
            // Another process has written first.
            Ok(false) => {}
            Err(Error::Database { source, .. }) if codes::is_denied(&source) => return Ok(()),
            written => return written.map(drop),
        }
    }
}
