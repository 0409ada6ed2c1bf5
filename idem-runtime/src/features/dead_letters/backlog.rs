//! Counts dead letters for an overview, at a cost that does not grow with the table.

use crate::backend::Backend;
use crate::error::Error;
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::queries::{consumers_in, first_in_state, select};
use crate::features::dead_letters::table::DeadLetters;

/// How many letters one consumer has in each state. Each count stops at the limit that was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// The consumer.
    pub consumer: String,
    /// How many letters are [dead](State::Dead).
    pub dead: u64,
    /// How many letters [wait](State::Waiting) for an earlier version.
    pub waiting: u64,
    /// How many letters are [marked for replay](State::Replay).
    pub marked: u64,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type lists the errors that all methods share"
)]
impl<DB: Backend> DeadLetters<DB> {
    /// The consumers that have letters, archived ones included, in order. Costs one look-up in an index for each.
    pub async fn consumers(&self) -> Result<Vec<String>, Error> {
        consumers_in(&self.pool, "idem_dead_letters").await
    }

    /// Counts the letters of each consumer, up to `limit` in each state. It reads only that much of an index.
    pub async fn backlog(&self, limit: u32) -> Result<Vec<Backlog>, Error> {
        let mut backlogs = Vec::new();
        for consumer in self.consumers().await? {
            let counts = [State::Dead, State::Waiting, State::Replay].map(|state| {
                let first = first_in_state::<DB>("1 AS one", &consumer, state, limit);
                format!("(SELECT count(*) FROM ({first}) AS bounded)")
            });
            let query = format!("SELECT {}", counts.join(", "));
            let rows = select(&self.pool, &query, |row| {
                Ok([row.count(0)?, row.count(1)?, row.count(2)?])
            });
            let [dead, waiting, marked] = rows.await?.pop().unwrap_or_default().map(u64::from);
            backlogs.push(Backlog {
                consumer,
                dead,
                waiting,
                marked,
            });
        }
        Ok(backlogs)
    }

    /// Whether any [`worker`](Self::worker) has tried a letter in the last minute. A worker that finds no marked letter
    /// leaves no trace, so `false` only means trouble if letters have been marked for longer than its interval.
    pub async fn has_active_worker(&self) -> Result<bool, Error> {
        let now = DB::SYNTAX.now;
        let query = format!("SELECT 1 FROM idem_leases WHERE name LIKE 'replay %' AND ends_at > {now} - 60000 LIMIT 1");
        Ok(!select(&self.pool, &query, |_| Ok(())).await?.is_empty())
    }
}
