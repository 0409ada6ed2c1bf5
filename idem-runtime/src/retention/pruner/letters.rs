//! Discards dead letters that are past their window.

use std::time::Duration;

use crate::database::dialect::Backend;
use crate::database::ledger::is_settled;
use crate::database::side_tables::{EFFECTS, LETTERS};
use crate::database::which::Kind;
use crate::error::Error;
use crate::protocol::aside;
use crate::protocol::connection::Link;
use crate::protocol::letter::discard::{Discarded, Then, discard_if};
use crate::retention::pruner::Pruner;
use crate::retention::report::Pruned;
use crate::retention::retain::Retain;
use crate::retention::trace;

/// The most letters between two pauses. Each takes a transaction.
const LARGEST_CHUNK: u32 = 100;

impl<DB: Backend> Pruner<DB> {
    pub(crate) async fn prune_letters(&self, pruned: &mut Pruned) -> Result<(), Error> {
        for consumer in self.windows.named() {
            if let Retain::For(window) = self.windows.letter_retain_of(consumer) {
                if !aside::exists(&mut Link::of_pool(&self.pool).await?, &LETTERS).await? {
                    break;
                }
                self.discard_past(consumer, window, pruned).await?;
            }
        }
        Ok(())
    }

    async fn discard_past(&self, consumer: &str, window: Duration, pruned: &mut Pruned) -> Result<(), Error> {
        let (past, limit) = (past(DB::KIND, consumer, window), self.chunk.min(LARGEST_CHUNK));
        // A letter is the only way to complete a message that has been charged for, so it waits for a person.
        let has_ledger = aside::exists(&mut Link::of_pool(&self.pool).await?, &EFFECTS).await?;
        let due = if has_ledger {
            format!("{past} AND (state = 'archived' OR {})", is_settled(DB::KIND))
        } else {
            past.clone()
        };
        let mut id = 0;
        loop {
            let select =
                format!("SELECT id FROM idem_dead_letters WHERE {due} AND id > {id} ORDER BY id LIMIT {limit}");
            let rows = aside::run_on(&self.pool, &select).await?.rows;
            if rows.is_empty() {
                return Ok(());
            }
            for row in rows {
                id = row.number(0).map_err(Error::at_letters)?;
                let mut discarded = Discarded::default();
                discard_if(&self.pool, id, &past, Then::Delete, &mut discarded).await?;
                trace::removed_letters(consumer, discarded.letters);
                pruned.letters += discarded.letters;
            }
            self.tell(pruned);
            self.rest().await;
        }
    }
}

/// The condition for the letters that a pruner with this window discards.
pub(crate) fn past(sql: Kind, consumer: &str, window: Duration) -> String {
    let window = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
    let (consumer, now) = (sql.text(consumer), sql.now());
    format!("consumer = {consumer} AND state <> 'replay' AND last_at < {now} - {window}")
}
