//! The position up to which no event can appear any more.
//!
//! A cursor that follows the highest position that was read skips what commits late. Without a cursor, each read passes
//! over all deleted rows that an old snapshot keeps alive. So cursors follow the horizon, and reads repeat what lies
//! beyond it.
//!
//! Positions are handed out in ascending order, and only to transactions that already hold a certain lock. If one was
//! seen, and all who held that lock a moment later have ended, nobody can commit a lower one. Other transactions, however
//! long they are open, do not matter.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::database::dialect::Backend;
use crate::database::which::Kind;
use crate::error::Error;
use crate::outbox::table::Outbox;

const INTERVAL: Duration = Duration::from_millis(100);

/// A prepared transaction has another name than it had before.
const PREPARED: &str = "prepared";

#[derive(Default)]
pub(super) struct Horizon {
    pub(super) position: i64,
    /// The highest position of any committed event that was seen.
    seen: i64,
    /// The next horizon, and the writers that it waits for.
    next: Option<(i64, BTreeSet<String>)>,
    looked: Option<Instant>,
}

impl Horizon {
    pub(super) fn saw(&mut self, position: i64) {
        self.seen = self.seen.max(position);
    }

    pub(super) async fn advance<DB: Backend>(&mut self, outbox: &Outbox<DB>) -> Result<(), Error> {
        if self.looked.is_some_and(|at| at.elapsed() < INTERVAL) {
            return Ok(());
        }
        self.looked = Some(Instant::now());
        // The events of other relays count, too.
        let last = format!("SELECT max(position) FROM outbox WHERE position > {}", self.seen);
        let last = outbox
            .select(&by_index(DB::KIND, &last), |row| row.number(0))
            .await?
            .pop();
        self.saw(last.unwrap_or(0));
        if self.seen == self.position {
            return Ok(());
        }
        let writers = writers(outbox).await?;
        if let Some((next, awaited)) = &mut self.next {
            if !writers.contains(PREPARED) {
                awaited.retain(|writer| writers.contains(writer));
            }
            if !awaited.is_empty() {
                return Ok(());
            }
            self.position = *next;
        }
        if writers.is_empty() {
            self.position = self.seen;
        }
        self.next = (!writers.is_empty()).then_some((self.seen, writers));
        Ok(())
    }
}

/// Names for the transactions that may have taken a position and not ended.
async fn writers<DB: Backend>(outbox: &Outbox<DB>) -> Result<BTreeSet<String>, Error> {
    match DB::KIND {
        // <https://www.postgresql.org/docs/current/view-pg-locks.html>
        Kind::Postgres => {
            let select = format!(
                "SELECT CASE WHEN pid IS NULL THEN '{PREPARED}' ELSE virtualtransaction END FROM pg_catalog.pg_locks \
                 WHERE relation = 'outbox'::regclass AND mode = 'RowExclusiveLock' \
                 AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())"
            );
            Ok(outbox.select(&select, |row| row.text(0)).await?.into_iter().collect())
        }
        // A gate stands for all who hold it. Where several servers hand out positions, as in a Galera cluster, these do
        // not ascend and the locks are elsewhere, so no gate counts as free.
        Kind::MySql => {
            let select =
                "SELECT gate FROM idem_outbox_gates WHERE @@GLOBAL.auto_increment_increment = 1 FOR UPDATE SKIP LOCKED";
            let free = outbox.select(select, |row| row.number(0)).await?;
            let held = [0, 1].into_iter().filter(|gate| !free.contains(gate));
            Ok(held.map(|gate| gate.to_string()).collect())
        }
        // With one writer at a time, positions are committed in order.
        Kind::Sqlite => Ok(BTreeSet::new()),
    }
}

/// Makes PostgreSQL follow the indexes. Its statistics of a queue are always out of date, and a scan of the table would
/// pass over the deleted rows.
pub(super) fn by_index(sql: Kind, statements: &str) -> String {
    match sql {
        Kind::Postgres => format!(
            "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; \
             SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off; SET LOCAL enable_material = off; \
             SET LOCAL jit = off; SET LOCAL bytea_output = hex; {statements}"
        ),
        Kind::MySql | Kind::Sqlite => statements.to_owned(),
    }
}
