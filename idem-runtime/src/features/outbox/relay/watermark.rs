//! The *watermark*: the position (sequence number) in the outbox up to which no event can appear any more.
//!
//! A cursor that moved to the highest position that was read would skip events that commit late. Without a cursor, each
//! read would pass over all deleted rows that an old snapshot keeps alive. So cursors only move up to the watermark,
//! and the rows beyond it are read repeatedly.
//!
//! Positions are handed out in ascending order, and only to transactions that already hold a certain lock. If a
//! position was seen, and all transactions that held the lock a moment later have ended, nobody can commit a lower
//! position. Other transactions do not matter, however long they are open.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::queries::by_index;

const INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Watermark {
    pub(super) position: i64,
    /// The highest position of any committed event that was seen.
    seen: i64,
    /// The position to which the watermark rises next, and the open transactions that must end first, because they may
    /// still commit events below it.
    next: Option<(i64, BTreeSet<String>)>,
    looked: Option<Instant>,
    /// Since when `next` has been waiting for its transactions to end.
    pub(super) held_since: Option<Instant>,
}

impl Watermark {
    pub(super) fn saw(&mut self, position: i64) {
        self.seen = self.seen.max(position);
    }

    /// Raises the watermark, the position up to which no more events can commit, if the transactions that it waited for
    /// have ended. Queries at most once per [`INTERVAL`].
    pub(super) async fn advance<DB: Backend>(&mut self, connection: &RelayConnection<'_, DB>) -> Result<(), Error> {
        if self.looked.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Ok(());
        }
        self.looked = Some(Instant::now());

        // Find the highest committed position. Include other relays' keys, because all events share one sequence of
        // positions.
        let last = format!("SELECT max(position) FROM outbox WHERE position > {}", self.seen);
        let last = by_index::<DB>(&last);
        let last = connection.select("find the last position", &last, |row| row.number(0));
        self.saw(last.await?.pop().unwrap_or(0));
        if self.seen == self.position {
            return Ok(());
        }

        // On a database with one writer at a time, positions commit in order. No event can then appear below the
        // highest one seen, so advance to it at once.
        let Some(sql) = &DB::OUTBOX.writers else {
            self.position = self.seen;
            return Ok(());
        };

        // List the open transactions that may be publishing. Only they can still commit an event below `seen`.
        let writers = (sql.names)(connection.select("find the writers", sql.select, sql.read).await?);

        // An earlier call chose a position to advance to, and the transactions that have to end first.
        if let Some((next, awaited)) = &mut self.next {
            // Stop waiting for those that have ended. A transaction that is prepared for a two-phase commit loses its
            // name (`renamed`), so while there is one, any of them may still be open.
            if sql.renamed.is_none_or(|name| !writers.contains(name)) {
                awaited.retain(|writer| writers.contains(writer));
            }

            if !awaited.is_empty() {
                return Ok(());
            }
            self.position = *next;
        }

        // Advance to the highest position that was seen: at once if nobody is publishing, and otherwise in a later
        // call, when these transactions have ended.
        if writers.is_empty() {
            self.position = self.seen;
            self.held_since = None;
            self.next = None;
        } else {
            self.held_since = Some(Instant::now());
            self.next = Some((self.seen, writers));
        }
        Ok(())
    }
}
