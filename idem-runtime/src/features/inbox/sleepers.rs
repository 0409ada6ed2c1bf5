//! Wakes sleeping rows. A row *sleeps*, without a due time, while it is behind another row of its key. Once it is the
//! first row of its *lane*, the queue of that key, it has to be woken: it gets a due time again. A [timer](super::timers) also
//! sleeps while it is held for a copy.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::features::inbox::lists::{LaneOf, YIELDING, found_ids, id_if, on_first_row};
use crate::features::inbox::queue::Queue;
use crate::features::inbox::statements::{id_lists, read, run_by_index};
use crate::features::inbox::timers::is_released;
use crate::util::copies::AwaitedHandler;

/// The condition that the row `h` only sleeps because it was behind another row of its lane.
pub(super) const IS_FOLLOWER: &str = "h.due_at IS NULL AND h.awaited_row IS NULL";

/// The condition that a row sleeps, or is a timer that waits for the outbox.
pub(super) const IS_WAITING: &str = "(due_at IS NULL OR list = 'delayed' AND held_at IS NOT NULL)";

/// The assignments by which a timer is no longer held.
pub(super) const END_HOLD: &str = "held_at = NULL, held_up_by = NULL, awaited_row = NULL, waits_if_paused = NULL";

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
    /// Whether a timer has been seen held for a copy, since the last search began.
    pub(super) has_held_timers: bool,
}

impl Sleepers {
    /// Adds the ids from a query for [`id_if`] to the rows that need a due time again. Returns whether there were
    /// any.
    pub(super) fn add(&mut self, rows: &[Box<dyn Row>]) -> Result<bool, Error> {
        let ids = found_ids(rows)?;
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
                "{}; SELECT id, due_at FROM idem_inbox WHERE {ids} ORDER BY id",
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

    /// The pause between two searches. A held timer has to be found within one lease, including the time that a search takes.
    pub(super) fn pause(&self, lease: Duration) -> Duration {
        if self.has_held_timers { lease / 2 } else { lease }
    }

    /// Looks for the sleeping rows that nobody is going to wake, as after a crash or a change to a handler's pause. Each call reads
    /// the next page of each handler's sleeping rows. After the last page, it does nothing for a [pause](Self::pause).
    pub(super) async fn search<DB: Backend>(
        &mut self,
        queue: &Queue<DB>,
        handlers: &[&str],
        lease: Duration,
        awaited_handlers: impl FnOnce() -> Vec<AwaitedHandler>,
    ) -> Result<(), Error> {
        // Each cursor is the last id read for one handler. There are none left once all pages were read.
        if self.cursors.is_empty() {
            if self.searched.is_some_and(|at| at.elapsed() < self.pause(lease)) {
                return Ok(());
            }
            self.cursors = handlers.iter().map(|handler| ((*handler).to_owned(), 0)).collect();
            self.has_held_timers = false;
        }

        let mut selects = Vec::new();
        for (handler, cursor) in &self.cursors {
            selects.push(select_page(queue, handler, *cursor));
        }
        let rows = run_by_index(&queue.pool, &[selects.join("; ")]).await?.rows;
        self.add(&rows)?;
        self.searched = Some(Instant::now());

        let mut pages: HashMap<String, Page> = HashMap::new();
        for (handler, lane) in read(&rows, |row| Ok((row.text(1)?, Page::read(row)?)))? {
            let page = pages.entry(handler).or_default();
            page.last_id = page.last_id.max(lane.last_id);
            page.rows += lane.rows;
            page.held_timers += lane.held_timers;
        }

        if let Some((page, cursor)) = pages.get("").zip(self.cursors.get(""))
            && page.held_timers > 0
        {
            let select = format!(
                "SELECT id FROM idem_inbox AS l {} WHERE {} AND id > {cursor} AND id <= {} AND {} ORDER BY {}",
                DB::INBOX.due_index,
                queue.rows_of(""),
                page.last_id,
                is_released::<DB>(&awaited_handlers()),
                (DB::INBOX.order_by_id)("due_at")
            );
            self.add(&run_by_index(&queue.pool, &[select]).await?.rows)?;
            self.has_held_timers = true;
        }

        // A handler whose page was not full is finished.
        pages.retain(|_, page| page.rows == PAGE);
        self.cursors = pages
            .into_iter()
            .map(|(handler, page)| (handler, page.last_id))
            .collect();
        Ok(())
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

/// A summary of some sleeping rows.
#[derive(Default)]
struct Page {
    last_id: i64,
    rows: i64,
    held_timers: i64,
}

impl Page {
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            last_id: row.number(2)?,
            rows: row.number(3)?,
            held_timers: row.number(4)?,
        })
    }
}

/// Returns a query for the lanes in one page of a handler's sleeping rows. For each, it selects the id of its first row if that has
/// to be woken, the handler, and the columns of a [`Page`]. The timers that are held for a copy count as one lane, and wake nothing.
fn select_page<DB: Backend>(queue: &Queue<DB>, handler: &str, cursor: i64) -> String {
    format!(
        "SELECT {}, {}, last_id, sleeping, held FROM ( \
           SELECT lane, max(id) AS last_id, count(*) AS sleeping, count(awaited_row) AS held FROM ( \
             SELECT CASE WHEN awaited_row IS NULL THEN lane END AS lane, id, awaited_row FROM idem_inbox {} \
             WHERE {} AND due_at IS NULL AND id > {cursor} ORDER BY {} LIMIT {PAGE} \
           ) AS page_rows GROUP BY lane \
         ) AS l",
        on_first_row::<DB>(LaneOf::handler(handler), &id_if(IS_FOLLOWER)),
        DB::SYNTAX.literal(handler),
        DB::INBOX.due_index,
        queue.rows_of(handler),
        (DB::INBOX.order_by_id)("due_at")
    )
}

/// Returns the statement that makes these rows due if they sleep or are held. A timer that has let later messages pass takes its
/// place again.
pub(super) fn wake<DB: Backend>(ids: &str) -> String {
    // A held timer is due from now on, because the process that reads its inbox may be another, whose searches have passed its time.
    let assignments = format!(
        "due_at = CASE WHEN held_at IS NULL THEN waits_from ELSE {} END, \
         list = CASE WHEN list = '{YIELDING}' THEN kind ELSE list END, {END_HOLD}",
        DB::SYNTAX.now
    );
    (DB::INBOX.update_unlocked)(&assignments, &format!("{ids} AND {IS_WAITING}"))
}
