//! Removes the copies of sent events once they are older than [`keep_sent`](crate::outbox::Relay::keep_sent).

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::queries::{by_index, millis};

/// How many rows of `idem_outbox_sent` one statement deletes.
const COPIES: usize = 2000;

#[derive(Default)]
pub(super) struct SentPruner {
    /// When the next removal is due; `None` for at once.
    next: Option<Instant>,
    /// The time of sending up to which the rows of sent events have been deleted.
    pruned: i64,
}

impl SentPruner {
    /// Deletes one batch of the rows in `idem_outbox_sent` whose events were sent more than `keep` ago.
    pub(super) async fn prune<DB: Backend>(
        &mut self,
        connection: &RelayConnection<'_, DB>,
        keep: Duration,
    ) -> Result<(), Error> {
        if self.next.is_some_and(|next| Instant::now() < next) {
            return Ok(());
        }
        let pruned = self.remove_copies(connection, keep).await;
        // Schedule the next DELETE. After a full batch, more rows are probably due, so do not wait.
        self.next = match pruned {
            Ok(COPIES) => None,
            Ok(_) => Some(Instant::now() + Duration::from_secs(1)),
            Err(_) => Some(Instant::now() + Duration::from_mins(1)),
        };
        pruned.map(drop)
    }

    async fn remove_copies<DB: Backend>(
        &mut self,
        connection: &RelayConnection<'_, DB>,
        keep: Duration,
    ) -> Result<usize, Error> {
        let from = self.pruned;
        let now = DB::SYNTAX.now;
        let keep = millis(keep);
        let select = format!(
            "SELECT sent_at FROM idem_outbox_sent WHERE sent_at >= {from} AND sent_at < (SELECT {now} - {keep}) \
             ORDER BY sent_at LIMIT {COPIES}"
        );
        let select = by_index::<DB>(&select);
        let times = connection
            .select("find old copies", &select, |row| row.number(0))
            .await?;
        if let Some(&last) = times.last() {
            let delete = format!("DELETE FROM idem_outbox_sent WHERE sent_at BETWEEN {from} AND {last}");
            connection
                .execute("delete old copies", &by_index::<DB>(&delete))
                .await?;
            self.pruned = last;
        }
        Ok(times.len())
    }
}
