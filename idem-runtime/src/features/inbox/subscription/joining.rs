//! Puts the [timers](crate::features::inbox::timers) that are due into their lanes, in the order of their times.
//!
//! A lane is in the order of its ids, so a timer precedes what was sent after it. If one of those messages came before the
//! timer's time, the timer is inserted again instead, and its new id puts it at the end.
//!
//! Statements skip locked rows, so a later timer could pass a locked one. Several timers of a key therefore join in a statement
//! that changes all of its rows or none. If it changes none, each key's first timer is tried by itself.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use crate::backend::Backend;
use crate::error::Error;
use crate::event::id::key_hash;
use crate::features::inbox::rank::TAKEN;
use crate::features::inbox::row::lane;
use crate::features::inbox::search::{DueRow, is_due};
use crate::features::inbox::statements::{
    MOST_IDS, fetch_by_index, id_lists, numbers, read, run_by_index, yielding_timers,
};
use crate::features::inbox::subscription::Subscription;
use crate::features::inbox::timers::is_unjoined;
use crate::features::inbox::timers::pending::Timer;
use crate::features::outbox::unsent::oldest_events;
use crate::protocol::autonomous::Transaction;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode::{EVENT_KEY, exact_header};

/// The columns that a timer keeps when it is inserted again.
const KEPT: &str = "version, queue, handler, message_id, topic, lane, is_fresh, state, attempt, is_redelivered, \
    due_at, sent_at, waits_from, size, headers, payload";

impl<DB: Backend> Subscription<DB> {
    /// Lets the timers that a search has `found` join their lanes, and some that could not before. For each lane that a timer
    /// has joined, it returns that timer's time. Without timers, it sends no statement.
    pub(super) async fn join_timers(&mut self, found: &[DueRow]) -> Result<BTreeMap<i64, i64>, Error> {
        let lanes = self.add_pending(found).await?;
        let mut timers = self.pending.next_page(&lanes);
        self.leave_out_unsent(&mut timers).await?;

        let mut joined = BTreeMap::new();
        let mut is_together = true;
        while !timers.is_empty() {
            let mut tried = timers.clone();
            tried.dedup_by_key(|timer| timer.lane);
            is_together &= tried.len() < timers.len();
            if is_together {
                tried.clone_from(&timers);
            }

            let remaining = self.join(&tried, is_together).await?;
            let mut locked = BTreeSet::new();
            for timer in &tried {
                if !remaining.contains(&timer.id) {
                    self.pending.remove(timer);
                    joined.entry(timer.lane).or_insert(timer.time);
                } else if !is_together {
                    self.pending.note_lock(timer.lane);
                    locked.insert(timer.lane);
                }
            }
            timers.retain(|timer| self.pending.contains(timer.id) && !locked.contains(&timer.lane));
            is_together = !is_together;
        }
        Ok(joined)
    }

    /// Reads the keys of the timers that are not pending yet, and returns their lanes.
    async fn add_pending(&mut self, found: &[DueRow]) -> Result<BTreeSet<i64>, Error> {
        let new = found.iter().filter(|row| !self.pending.contains(row.id));
        let times: BTreeMap<i64, i64> = new.map(|row| (row.id, row.came_at)).collect();
        let select = |ids| format!("SELECT id, headers FROM idem_inbox WHERE {ids} ORDER BY id");
        let selects: Vec<String> = id_lists::<DB>(times.keys().copied()).map(select).collect();
        let rows = fetch_by_index(&self.queue.pool, &selects, 0).await?.rows;
        let headers = read(&rows, |row| Ok((row.number(0)?, row.optional_bytes(1)?)))?;

        let mut lanes = BTreeSet::new();
        for (id, headers) in headers {
            let Some(&time) = times.get(&id) else { continue };
            let (headers, _) = decode_headers(&headers.unwrap_or_default());
            let own_key = id.to_be_bytes();
            let key = exact_header(&headers, EVENT_KEY).unwrap_or(&own_key);
            let lane = lane(self.queue.name(), "", key);
            lanes.insert(lane);
            self.pending.insert(Timer {
                lane,
                time,
                id,
                key_hash: key_hash(&String::from_utf8_lossy(key)),
            });
        }
        Ok(lanes)
    }

    /// Removes the timers whose key has an event from before their time that the relay has yet to send to this inbox.
    async fn leave_out_unsent(&mut self, timers: &mut Vec<Timer>) -> Result<(), Error> {
        let feed = self.timer_gate.as_ref().and_then(|gate| gate.feed());
        let Some(feed) = feed.filter(|_| !timers.is_empty()) else {
            return Ok(());
        };

        // While the outbox cannot be read, all timers wait, and hold their lanes. The relay reports that, and other keys go on.
        let began = Instant::now();
        let mut events = None;
        if self.next_outbox_read <= began {
            let key_hashes = timers.iter().map(|timer| timer.key_hash).collect();
            events = oldest_events(&self.queue.pool, key_hashes).await.ok();
            if events.is_none() {
                self.next_outbox_read = Instant::now() + began.elapsed() * 3;
            }
        }
        let Some(events) = events else {
            timers.clear();
            return Ok(());
        };
        let mut oldest = HashMap::new();
        for event in events {
            if feed(self.queue.name(), &event.topic) {
                let time = oldest.entry(event.key_hash).or_insert(event.time);
                *time = event.time.min(*time);
            }
        }

        let has_to_wait = |timer: &mut Timer| oldest.get(&timer.key_hash).is_some_and(|time| *time <= timer.time);
        for timer in timers.extract_if(.., has_to_wait) {
            self.pending.note_unsent_event(timer.lane);
        }
        Ok(())
    }

    /// Returns the ids of the timers that need a new one, because they would precede a row that has to run first.
    async fn must_move(&self, timers: &[Timer]) -> Result<Vec<i64>, Error> {
        let mut lowest_ids = BTreeMap::new();
        for timer in timers {
            let lowest = lowest_ids.entry(timer.lane).or_insert(timer.id);
            *lowest = timer.id.min(*lowest);
        }

        // For each lane, find the time of the oldest row that its timers would precede.
        let row = |(lane, id): (&i64, &i64)| format!("SELECT {} AS lane, {id} AS id", (DB::INBOX.lane)(*lane));
        let rows: Vec<String> = lowest_ids.iter().map(row).collect();
        let select = format!(
            "SELECT l.lane, (SELECT min(h.waits_from) FROM idem_inbox AS h /*!50720 FORCE INDEX (idem_inbox_lane) */ \
               WHERE h.lane = l.lane AND h.is_fresh > {TAKEN} AND h.id > l.id) \
             FROM ({}) AS l",
            rows.join(" UNION ALL ")
        );
        let rows = run_by_index(&self.queue.pool, &[select]).await?.rows;
        let oldest: HashMap<_, _> =
            HashMap::from_iter(read(&rows, |row| Ok((row.number(0)?, row.optional_number(1)?)))?);

        // A timer must not precede an earlier one of this page either. A new id is higher than any other.
        let mut moving = Vec::new();
        let mut last_ids = HashMap::new();
        for timer in timers {
            let last_id = last_ids.entry(timer.lane).or_insert(i64::MIN);
            let oldest = oldest.get(&timer.lane).copied().flatten();
            if *last_id < timer.id && oldest.is_none_or(|oldest| timer.time < oldest) {
                *last_id = timer.id;
            } else {
                *last_id = i64::MAX;
                moving.push(timer.id);
            }
        }
        Ok(moving)
    }

    /// Turns the timers into due rows of their lanes, and returns the ids of those that still have to join. With
    /// `is_together`, it changes all of them or none.
    async fn join(&mut self, timers: &[Timer], is_together: bool) -> Result<BTreeSet<i64>, Error> {
        let moving = self.must_move(timers).await?;
        let ids: Vec<i64> = timers.iter().map(|timer| timer.id).collect();
        let unjoined = format!(
            "{} AND {} AND {}",
            (DB::INBOX.has_id)(&ids),
            is_unjoined::<DB>(),
            is_due::<DB>()
        );
        let mut rows = unjoined.clone();
        if is_together {
            let unlocked = select_unlocked::<DB>("id", &rows);
            rows = format!(
                "{rows} AND (SELECT count(*) FROM ({unlocked}) AS timers) = {}",
                ids.len()
            );
        }

        // A timer is due from now on, so that the searches which have passed its time find it. The owner tells the next
        // statements which of the moving rows this one has locked.
        let case = |timer: &Timer| format!("WHEN {} THEN {}", timer.id, timer.lane);
        let cases: Vec<String> = timers.iter().map(case).collect();
        let is_moving = (DB::INBOX.has_id)(&moving);
        let assignments = format!(
            "lane = CASE id {} END, state = 'behind', due_at = {}, owner = CASE WHEN {is_moving} THEN {} ELSE 0 END",
            cases.join(" "),
            DB::SYNTAX.now,
            self.owner
        );
        let mut changes = vec![(DB::INBOX.update_unlocked)(&assignments, &rows)];
        if !moving.is_empty() {
            let marked = self.ours(&is_moving);
            changes.push(format!(
                "INSERT INTO idem_inbox ({KEPT}) SELECT {KEPT} FROM ({}) AS timers ORDER BY waits_from, id",
                select_unlocked::<DB>("*", &marked)
            ));
            changes.push((DB::INBOX.delete_unlocked)(&marked));
        }
        let change = changes.join("; ");

        // Also find the timers that have let messages pass, so that these do not pass them too.
        let yielding = yielding_timers(timers.iter().map(|timer| timer.lane));
        let mut statements = vec![format!(
            "SELECT id FROM idem_inbox WHERE {unjoined} UNION ALL {yielding}"
        )];
        if DB::SYNTAX.is_embedded {
            // There, each statement would commit by itself.
            let mut tx = Transaction::begin(&self.queue.pool).await?;
            let result = DB::query(tx.connection(), change).await.map(drop);
            tx.end(result, Error::at_inbox).await?;
        } else {
            statements.insert(0, change);
        }
        let found = numbers(&run_by_index(&self.queue.pool, &statements).await?.rows)?;
        let (remaining, yielding): (BTreeSet<i64>, _) = found.into_iter().partition(|id| ids.contains(id));
        for id in yielding {
            self.sleepers.add_id(id);
        }
        Ok(remaining)
    }
}

/// Returns the query that locks those of the rows that no other transaction has locked.
fn select_unlocked<DB: Backend>(columns: &str, rows: &str) -> String {
    format!(
        "SELECT {columns} FROM idem_inbox /*! FORCE INDEX (PRIMARY) */ WHERE {rows} ORDER BY id LIMIT {MOST_IDS} {}",
        DB::INBOX.skip_locked
    )
}
