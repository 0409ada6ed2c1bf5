//! Wakes sleeping rows. A row *sleeps*, without a due time, while it is behind another row of its key. Once it is the
//! first row of its *lane*, the queue of that key, it has to be woken: it gets a due time again.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::rank::{FRESH, IS_UNTAKEN, YIELDING};
use crate::features::inbox::statements::{SLEEPER, id_lists, numbers, on_first_row, read, run_by_index};
use crate::features::inbox::timers::HELD;

/// How many sleeping rows (rows without a due time) one statement reads. During an outage, millions of rows can pile up
/// behind the first rows of their keys.
const PAGE: i64 = 1000;

/// The rows that one subscription found without a due time (asleep), although no earlier row of their key is left.
#[derive(Debug, Default)]
pub(super) struct Sleepers {
    /// The rows that need a due time again, and when they were found. A row that is locked stays here until it has got
    /// one.
    found: BTreeMap<i64, Instant>,
    /// For each handler whose rows are being searched, the last id that was read.
    cursors: BTreeMap<String, i64>,
    searched: Option<Instant>,
}

impl Sleepers {
    /// Adds the ids from a query for [`SLEEPER`] to the rows that need a due time again. Returns whether there were
    /// any.
    pub(super) fn add(&mut self, rows: &[Box<dyn Row>]) -> Result<bool, Error> {
        let ids = numbers(rows)?;
        for id in &ids {
            self.add_id(*id);
        }
        Ok(!ids.is_empty())
    }

    pub(super) fn add_id(&mut self, id: i64) {
        self.found.entry(id).or_insert_with(Instant::now);
    }

    /// Gives the found rows a due time again, except those that are locked, and returns those times by id.
    pub(super) async fn wake<DB: Backend>(&mut self, pool: &Pool<DB>) -> Result<Vec<(i64, i64)>, Error> {
        let statement = |ids: String| {
            format!(
                "{}; SELECT id, nullif(due_at, {HELD}) FROM idem_inbox WHERE {ids} ORDER BY id",
                wake::<DB>(&ids)
            )
        };
        let statements: Vec<String> = id_lists::<DB>(self.found.keys().copied()).map(statement).collect();
        let rows = run_by_index(pool, &statements).await?.rows;
        let due_times = read(&rows, |row| Ok((row.number(0)?, row.optional_number(1)?)))?;
        let due_times = BTreeMap::from_iter(due_times);
        self.found.retain(|id, _| due_times.get(id) == Some(&None));
        let woken = due_times.into_iter().filter_map(|(id, due_at)| Some((id, due_at?)));
        Ok(woken.collect())
    }

    /// Looks for rows that are the first of their key but have no due time, as a crash can leave them. Each call reads
    /// the next page of each handler's rows without a due time. After the last page, it does nothing for `pause`.
    ///
    /// With the first page of the messages, it returns whether any timer is held.
    pub(super) async fn search<DB: Backend>(
        &mut self,
        queue: &Queue<DB>,
        handlers: &[&str],
        pause: Duration,
    ) -> Result<Option<bool>, Error> {
        // Each cursor is the last id read for one handler. There are none left once all pages were read.
        if self.cursors.is_empty() {
            if self.searched.is_some_and(|at| at.elapsed() < pause) {
                return Ok(None);
            }
            self.cursors = handlers.iter().map(|handler| ((*handler).to_owned(), 0)).collect();
        }

        // For each key (lane) in the page, select its first row's id if that has no due time, and then the handler, the
        // highest id and the number of rows.
        let select = |(handler, cursor): (&String, &i64)| {
            format!(
                "SELECT {}, handler, last_id, sleeping FROM ( \
                   SELECT lane, handler, max(id) AS last_id, count(*) AS sleeping FROM ( \
                     SELECT lane, handler, id FROM idem_inbox {} WHERE {} AND due_at IS NULL AND id > {cursor} \
                     ORDER BY {} LIMIT {PAGE} \
                   ) AS page_rows GROUP BY lane, handler \
                 ) AS l",
                on_first_row(SLEEPER),
                DB::INBOX.due_index,
                queue.rows_of(handler),
                DB::INBOX.order_of_sleepers
            )
        };

        let mut selects: Vec<String> = self.cursors.iter().map(select).collect();

        // A held timer adds a row that counts no sleepers. The messages' empty name sorts first.
        let asks_for_timers = self.cursors.get("") == Some(&0);
        if let Some(select) = selects.first_mut().filter(|_| asks_for_timers) {
            *select = format!(
                "{select} UNION ALL SELECT NULL, handler, 0, 0 FROM ( \
                   SELECT handler FROM idem_inbox {} WHERE {} AND due_at = {HELD} ORDER BY due_at, id LIMIT 1 \
                 ) AS held",
                DB::INBOX.due_index,
                queue.rows_of("")
            );
        }
        let rows = run_by_index(&queue.pool, &[selects.join("; ")]).await?.rows;

        // Remember the first rows that were found, to wake them later.
        self.add(&rows)?;
        self.searched = Some(Instant::now());

        // Advance the cursors. A handler whose page was not full is finished.
        let mut page_sizes: HashMap<String, i64> = HashMap::new();
        let mut has_timers = false;
        for (handler, last_id, sleeping) in read(&rows, |row| Ok((row.text(1)?, row.number(2)?, row.number(3)?)))? {
            if let Some(cursor) = self.cursors.get_mut(&handler) {
                *cursor = last_id.max(*cursor);
            }
            has_timers |= sleeping == 0;
            *page_sizes.entry(handler).or_default() += sleeping;
        }
        self.cursors.retain(|handler, _| page_sizes.get(handler) == Some(&PAGE));
        Ok(asks_for_timers.then_some(has_timers))
    }

    /// Whether no row has to be woken, and no search is under way.
    pub(super) fn is_idle(&self) -> bool {
        self.found.is_empty() && self.cursors.is_empty()
    }

    /// The longest time for which a found row has been waiting to get a due time again.
    pub(super) fn locked_for(&self) -> Duration {
        self.found.values().map(Instant::elapsed).max().unwrap_or_default()
    }
}

/// Returns the statement that makes these rows due if they sleep, or are timers in their lanes. A timer that has let later
/// messages pass takes its place again.
pub(super) fn wake<DB: Backend>(ids: &str) -> String {
    (DB::INBOX.update_unlocked)(
        &format!("due_at = waits_from, is_fresh = CASE WHEN is_fresh = {YIELDING} THEN {FRESH} ELSE is_fresh END"),
        &format!("{ids} AND (due_at IS NULL OR ({IS_UNTAKEN} AND lane IS NOT NULL))"),
    )
}
