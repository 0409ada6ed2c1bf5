//! Leases the rows of one queue that are due, in their keys' order, and settles them.
//!
//! Only the first row of a lane is taken. One that is found behind it is put to *sleep*: it loses its due time, so that
//! no later search reads it. Whoever removes a row, or puts one to sleep, commits that and then looks whether the lane's
//! first row sleeps. Of two that race, at least one sees the other's change, so no lock is needed. A periodic search
//! wakes what a crash or an operator has left asleep. `tests/stress/model/src/inbox.rs` checks this protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::inbox::queue::Queue;
use crate::inbox::row::{Taken, VERSION};
use crate::inbox::statements::{MOST_IDS, SLEEPER, firsts, numbers, of_first, read, run};
use crate::inbox::wait::Wait;

/// One process's hold on a queue. After an error, call [`release`](Self::release) before anything else.
#[derive(Debug)]
pub struct Subscription<DB: Backend> {
    queue: Queue<DB>,
    owner: String,
    lease: Duration,
    /// The rows that are leased, or may be, as they were found.
    held: BTreeMap<i64, Due>,
    /// The rows to wake.
    sleepers: Vec<i64>,
    extended: Instant,
    searched: Option<Instant>,
    /// Whether the last search has met more followers than rows to take.
    meets_followers: bool,
}

/// A row's position, and why it waits again. Without a wait, it is done.
pub type Settled = (i64, Option<Wait>);

/// A row that is due.
#[derive(Debug, Clone, Copy)]
struct Due {
    id: i64,
    since: i64,
    lane: Option<i64>,
    bytes: usize,
    is_first: bool,
}

#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Subscription<DB> {
    /// A subscription whose rows return to the queue if it is not heard of for `lease`.
    #[must_use]
    pub fn new(queue: Queue<DB>, lease: Duration) -> Self {
        Self {
            queue,
            owner: random_number().to_string(),
            lease,
            held: BTreeMap::new(),
            sleepers: Vec::new(),
            extended: Instant::now(),
            searched: None,
            meets_followers: false,
        }
    }

    /// How many rows are leased.
    #[must_use]
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// Leases up to `room` rows of these handlers, and stops once they have `bytes`. Also returns whether more may be due.
    pub async fn take(
        &mut self,
        handlers: &[&str],
        is_ordered: bool,
        room: usize,
        mut bytes: usize,
    ) -> Result<(Vec<Taken>, bool), Error> {
        let room = room.min(MOST_IDS);
        let limit = if self.meets_followers { MOST_IDS } else { room };
        let due = self.due(handlers, limit).await?;
        let (first, mut followers): (Vec<_>, Vec<_>) = due.iter().partition(|row| row.is_first || !is_ordered);
        followers.truncate(MOST_IDS);
        self.meets_followers = followers.len() > first.len();
        let fits = |row: &&&Due| {
            let left = bytes;
            bytes = bytes.saturating_sub(row.bytes);
            left > 0
        };
        let chosen: Vec<&Due> = first.iter().take(room).take_while(fits).copied().collect();
        let has_more = due.len() >= limit || chosen.len() < first.len();
        if chosen.is_empty() && followers.is_empty() {
            return Ok((Vec::new(), false));
        }
        let now = DB::SYNTAX.now;
        let [wanted, behind] = [&chosen, &followers].map(|rows| one_of("id", rows.iter().map(|row| row.id)));
        let lanes = Vec::from_iter(followers.iter().filter_map(|row| row.lane).collect::<BTreeSet<_>>());
        let mut statements = Vec::new();
        if !followers.is_empty() {
            statements.push(format!(
                "UPDATE idem_inbox SET due_at = NULL, owner = 0 WHERE {behind} AND due_at <= {now}"
            ));
            statements.extend(firsts(&lanes, SLEEPER));
        }
        if !chosen.is_empty() {
            // MySQL's assignments see the earlier ones, so `is_fresh` is read first.
            statements.push(format!(
                "UPDATE idem_inbox SET is_redelivered = CASE WHEN is_fresh = 1 THEN is_redelivered ELSE 1 END, \
                   is_fresh = 0, owner = {}, due_at = {} WHERE {wanted} AND due_at <= {now}",
                self.owner,
                self.lease_end()
            ));
            let ours = self.ours(&wanted);
            statements.push(format!("SELECT {} FROM idem_inbox WHERE {ours}", Taken::COLUMNS));
        }
        // The answer may be lost, so the rows count as held before it arrives.
        self.held.extend(chosen.iter().map(|row| (row.id, **row)));
        let rows = run(&self.queue.pool, &statements).await?.rows;
        let (sleepers, taken) = rows.split_at(lanes.len().min(rows.len()));
        self.sleepers.extend(numbers(sleepers)?);
        let read = read(taken, Taken::read)?.into_iter();
        let mut read: BTreeMap<i64, Taken> = read.map(|row| (row.position, row)).collect();
        let mut taken = Vec::new();
        for row in &chosen {
            match read.remove(&row.id) {
                Some(row) => taken.push(row),
                None => _ = self.held.remove(&row.id),
            }
        }
        let has_more = has_more || taken.len() < chosen.len() || !self.sleepers.is_empty();
        Ok((taken, has_more))
    }

    /// Wakes the sleepers, and then finds the rows that are due. The handlers take turns.
    async fn due(&mut self, handlers: &[&str], limit: usize) -> Result<Vec<Due>, Error> {
        let select = |handler: &&str| {
            // PostgreSQL only uses its clock for an index if a subquery reads it.
            format!(
                "SELECT l.id, l.lane, l.size, CASE WHEN l.lane IS NULL THEN l.id ELSE {} END, l.handler, l.due_at \
                 FROM idem_inbox AS l \
                 WHERE {} AND due_at <= (SELECT {}) AND version <= {VERSION} ORDER BY l.due_at, l.id LIMIT {limit}",
                of_first("h.id"),
                self.queue.rows_of(handler),
                DB::SYNTAX.now
            )
        };
        let mut statements = self.wake();
        statements.extend(handlers.iter().map(select));
        if statements.is_empty() {
            return Ok(Vec::new());
        }
        let rows = run(&self.queue.pool, &statements).await?.rows;
        self.sleepers.clear();
        let due = |row: &dyn Row| {
            let due = Due {
                id: row.number(0)?,
                since: row.number(5)?,
                lane: row.optional_number(1)?,
                bytes: row.count(2)? as usize,
                is_first: row.number(0)? == row.number(3)?,
            };
            Ok((row.text(4)?, due))
        };
        let mut turns: BTreeMap<String, usize> = BTreeMap::new();
        let mut due = read(&rows, due)?;
        due.retain(|(_, row)| !self.held.contains_key(&row.id));
        due.sort_by_cached_key(|(handler, _)| *turns.entry(handler.clone()).and_modify(|turn| *turn += 1).or_default());
        Ok(due.into_iter().map(|(_, row)| row).collect())
    }

    /// Removes the rows that are done, and gives the others their next due time. A row whose lease has passed to another
    /// process is left alone.
    pub async fn settle(&mut self, settled: &[Settled]) -> Result<(), Error> {
        if settled.is_empty() {
            return Ok(());
        }
        let sql = DB::SYNTAX;
        let done = settled.iter().filter(|(_, wait)| wait.is_none()).map(|(id, _)| *id);
        let mut changes = self.change("DELETE FROM idem_inbox", done);
        let mut lanes = Vec::new();
        for (id, wait) in settled {
            let holds_key = wait.as_ref().is_some_and(|wait| wait.holds_key);
            let Some(found) = self.held.get(id) else { continue };
            lanes.extend(found.lane.filter(|_| !holds_key));
            changes.extend(wait.iter().map(|wait| {
                format!(
                    "UPDATE idem_inbox SET owner = 0, due_at = {}, state = '{}', attempt = {}, \
                       error = coalesce({}, error), lane = {} WHERE {}",
                    // A row that was not tried keeps its place. Otherwise one that always fails could take every turn.
                    if wait.error.is_none() && wait.after.is_zero() {
                        found.since.to_string()
                    } else {
                        wait.due(sql)
                    },
                    wait.stored_state(),
                    wait.attempt,
                    wait.error(),
                    if holds_key { "lane" } else { "NULL" },
                    self.ours(&format!("id = {id}"))
                )
            }));
        }
        let mut statements = vec![changes.join("; ")];
        statements.extend(firsts(&lanes, SLEEPER));
        let rows = run(&self.queue.pool, &statements).await?.rows;
        self.sleepers.extend(numbers(&rows)?);
        for (id, _) in settled {
            self.held.remove(id);
        }
        Ok(())
    }

    /// Extends the leases, and looks for first rows that were left asleep, if it is time for either.
    pub async fn keep(&mut self, handlers: &[&str]) -> Result<(), Error> {
        let mut statements = Vec::new();
        if self.extended.elapsed() >= self.lease / 3 {
            self.extended = Instant::now();
            statements.extend(self.update_held(&format!("due_at = {}", self.lease_end())));
        }
        if self.searched.is_none_or(|at| at.elapsed() >= self.lease) {
            self.searched = Some(Instant::now());
            statements.extend(handlers.iter().map(|handler| {
                format!(
                    "SELECT id FROM (SELECT {} AS id FROM (SELECT DISTINCT lane FROM idem_inbox \
                       WHERE {} AND due_at IS NULL) AS l) AS firsts WHERE id IS NOT NULL",
                    of_first(SLEEPER),
                    self.queue.rows_of(handler)
                )
            }));
        }
        if !statements.is_empty() {
            let rows = run(&self.queue.pool, &statements).await?.rows;
            self.sleepers.extend(numbers(&rows)?);
        }
        Ok(())
    }

    /// Returns all leased rows to their places in the queue.
    pub async fn release(&mut self) -> Result<(), Error> {
        let mut statements = self.wake();
        statements.extend(self.update_held("owner = 0, due_at = waits_from"));
        // This also fails if the table is missing.
        statements.push("SELECT id FROM idem_inbox WHERE 1 = 0".to_owned());
        run(&self.queue.pool, &statements).await?;
        self.held.clear();
        self.sleepers.clear();
        self.searched = None;
        Ok(())
    }

    fn wake(&self) -> Vec<String> {
        let update = |ids| {
            let ids = one_of("id", ids);
            format!("UPDATE idem_inbox SET due_at = waits_from WHERE {ids} AND due_at IS NULL")
        };
        self.sleepers.chunks(MOST_IDS).map(update).collect()
    }

    fn update_held(&self, assignments: &str) -> Vec<String> {
        self.change(
            &format!("UPDATE idem_inbox SET {assignments}"),
            self.held.keys().copied(),
        )
    }

    /// The statements that begin like this, for those of the rows that are still ours.
    fn change(&self, start: &str, ids: impl Iterator<Item = i64>) -> Vec<String> {
        let statement = |ids: &[i64]| format!("{start} WHERE {}", self.ours(&one_of("id", ids)));
        let ids: Vec<i64> = ids.collect();
        ids.chunks(MOST_IDS).map(statement).collect()
    }

    /// After a failover, an id may belong to another message. So even a deletion asks for the owner.
    fn ours(&self, rows: &str) -> String {
        format!("{rows} AND owner = {}", self.owner)
    }

    fn lease_end(&self) -> String {
        format!("{} + {}", DB::SYNTAX.now, self.lease.as_millis())
    }
}
