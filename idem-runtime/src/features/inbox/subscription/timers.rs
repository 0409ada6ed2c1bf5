//! Puts a *timer*, a delayed message with an ordering key, into its key's order once it is due.
//!
//! A timer has no lane while it waits, so it blocks nothing. When a search finds it due, it joins its lane, where it
//! sleeps and is woken like any other row. A lane is in the order of its ids, so the timer precedes what was sent after it. If
//! one of those messages came before the timer was due, the timer is inserted again instead, and its new id puts it at the end.
//!
//! An earlier message that has failed, or whose handler is paused, has left that lane and waits as a copy. Other messages
//! are then leased, and become copies too. A timer is postponed instead, so that the earlier message can still cancel it.
//! Settling a copy wakes it. Each side commits its change and then reads the other's, so at least one sees both.
//!
//! A timer with a lane has the state `behind`. Earlier releases deliver such a row, but do not reschedule it, which would
//! block its key until the new time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::inbox::cancel::IS_UNTAKEN;
use crate::features::inbox::row::{Taken, lane};
use crate::features::inbox::search::DueRow;
use crate::features::inbox::statements::{MOST_IDS, SLEEPER, fetch_by_index, firsts, id_lists, read, run_by_index};
use crate::features::inbox::subscription::{Subscription, payload_unless_large};
use crate::features::inbox::timer_gate::TimerGate;
use crate::message::tombstone::time_of;
use crate::protocol::autonomous::Transaction;
use crate::util::copies::{TimerWait, held_up_by};

/// The columns that a timer keeps when it is inserted again.
const KEPT: &str = "version, queue, handler, message_id, topic, lane, is_fresh, attempt, is_redelivered, sent_at, \
    waits_from, size, headers, payload";

/// A timer that is about to join its lane.
struct Timer {
    id: i64,
    lane: i64,
    /// Its time, on the database's clock.
    due_at: SystemTime,
    keeps_id: bool,
}

impl<DB: Backend> Subscription<DB> {
    /// Makes timers wait at this gate, until the next [`release`](Self::release).
    pub fn set_timer_gate(&mut self, gate: Box<dyn TimerGate>) {
        self.timer_gate = Some(gate);
    }

    /// Puts the timers among the `due` rows into their lanes. Removes them from that list, together with the rows that they
    /// now precede, and returns those. Also returns whether a lane's first row has to be woken. Without a delayed message, it
    /// sends no statement.
    pub(super) async fn join_lanes(&mut self, due: &mut Vec<DueRow>) -> Result<(Vec<DueRow>, bool), Error> {
        let delayed = due.iter().filter(|row| row.is_cancellable && row.lane.is_none());
        let mut delayed = self
            .read_unleased(delayed.copied().collect(), |_| "NULL".to_owned())
            .await?;
        delayed.sort_by_key(|row| (row.sent, row.position));
        let timer = |row: &Taken| {
            Some(Timer {
                id: row.position,
                lane: lane(self.queue.name(), "", row.key()?),
                due_at: row.sent,
                keeps_id: false,
            })
        };
        let mut timers: Vec<Timer> = delayed.iter().filter_map(timer).collect();

        let mut has_sleepers = false;
        for timers in timers.chunks_mut(MOST_IDS) {
            self.choose_ids(timers).await?;
            has_sleepers |= self.join(timers).await?;
        }

        let ids: BTreeSet<i64> = timers.iter().map(|timer| timer.id).collect();
        let mut first_ids = BTreeMap::new();
        for timer in timers.iter().filter(|timer| timer.keeps_id) {
            first_ids.entry(timer.lane).or_insert(timer.id);
        }
        let is_behind_timer = |row: &DueRow| {
            let first_id = row.lane.and_then(|lane| first_ids.get(&lane));
            first_id.is_some_and(|id| *id < row.id)
        };
        let removed = due.extract_if(.., |row| ids.contains(&row.id) || is_behind_timer(row));
        Ok((removed.collect(), has_sleepers))
    }

    /// Lets each timer keep its id, unless that would put it before a row that has to run first. They are sorted by their times.
    async fn choose_ids(&self, timers: &mut [Timer]) -> Result<(), Error> {
        let mut lowest_ids = BTreeMap::new();
        for timer in &*timers {
            let lowest = lowest_ids.entry(timer.lane).or_insert(timer.id);
            *lowest = timer.id.min(*lowest);
        }

        // For each lane, find the time of the oldest row that its timers would precede.
        let row = |(lane, id): (&i64, &i64)| format!("SELECT {} AS lane, {id} AS id", (DB::INBOX.lane)(*lane));
        let rows: Vec<String> = lowest_ids.iter().map(row).collect();
        let select = format!(
            "SELECT l.lane, (SELECT min(h.waits_from) FROM idem_inbox AS h /*!50720 FORCE INDEX (idem_inbox_lane) */ \
               WHERE h.lane = l.lane AND h.is_fresh > 0 AND h.id > l.id) \
             FROM ({}) AS l",
            rows.join(" UNION ALL ")
        );
        let rows = run_by_index(&self.queue.pool, &[select]).await?.rows;
        let oldest = BTreeMap::from_iter(read(&rows, |row| Ok((row.number(0)?, row.optional_number(1)?)))?);

        // A timer must not precede an earlier one of this batch either. A new id is higher than any other.
        let mut last_ids = BTreeMap::new();
        for timer in timers {
            let last_id = last_ids.entry(timer.lane).or_insert(i64::MIN);
            let oldest = oldest.get(&timer.lane).copied().flatten().map(time_of);
            timer.keeps_id = *last_id < timer.id && oldest.is_none_or(|oldest| timer.due_at < oldest);
            *last_id = if timer.keeps_id { timer.id } else { i64::MAX };
        }
        Ok(())
    }

    /// Turns the timers into sleeping rows of their lanes. Returns whether one of them is first there.
    async fn join(&mut self, timers: &[Timer]) -> Result<bool, Error> {
        let ids_of = |timers: &[&Timer]| (DB::INBOX.has_id)(&Vec::from_iter(timers.iter().map(|timer| timer.id)));
        let update = |timers: &[&Timer], assignments: &str| {
            let case = |timer: &&Timer| format!("WHEN {} THEN {}", timer.id, timer.lane);
            let cases: Vec<String> = timers.iter().map(case).collect();
            (DB::INBOX.update_unlocked)(
                &format!("{assignments}, lane = CASE id {} END", cases.join(" ")),
                &format!("{} AND lane IS NULL AND {}", ids_of(timers), is_due_timer::<DB>()),
            )
        };

        let (staying, moving): (Vec<&Timer>, Vec<&Timer>) = timers.iter().partition(|timer| timer.keeps_id);
        let mut changes = Vec::new();
        if !staying.is_empty() {
            changes.push(update(&staying, "state = 'behind', due_at = NULL"));
        }
        if !moving.is_empty() {
            // The update locks the rows, and the owner tells the next statements which ones it got.
            let marked = self.ours(&ids_of(&moving));
            changes.push(update(&moving, &format!("owner = {}", self.owner)));
            changes.push(format!(
                "INSERT INTO idem_inbox ({KEPT}, state) SELECT {KEPT}, 'behind' FROM ( \
                   SELECT * FROM idem_inbox /*!50720 FORCE INDEX (PRIMARY) */ WHERE {marked} ORDER BY id LIMIT {MOST_IDS} \
                 ) AS timers ORDER BY waits_from, id"
            ));
            changes.push((DB::INBOX.delete_unlocked)(&marked));
        }
        let change = changes.join("; ");

        let lanes: BTreeSet<i64> = timers.iter().map(|timer| timer.lane).collect();
        // Also wake the timers that have let messages pass, so that these do not pass them too.
        let passed = format!(
            "SELECT id FROM idem_inbox /*!50720 FORCE INDEX (idem_inbox_lane) */ WHERE {} AND is_fresh = 2",
            one_of("lane", &lanes)
        );
        let mut statements = firsts::<DB>(&Vec::from_iter(lanes), SLEEPER);
        statements.push(passed);
        if DB::SYNTAX.is_embedded {
            // There, each statement would commit by itself.
            let mut tx = Transaction::begin(&self.queue.pool).await?;
            let result = DB::query(tx.connection(), change).await.map(drop);
            tx.end(result, Error::at_inbox).await?;
        } else {
            statements.insert(0, change);
        }
        let rows = run_by_index(&self.queue.pool, &statements).await?.rows;
        self.sleepers.add(&rows)
    }

    /// Removes the timers that must not start yet from the rows that are `chosen` to be leased, and returns them.
    pub(super) async fn hold_timers(&mut self, chosen: &mut Vec<DueRow>) -> Result<Vec<DueRow>, Error> {
        let Some(gate) = &self.timer_gate else {
            return Ok(Vec::new());
        };
        let timers = chosen.iter().filter(|row| row.is_cancellable && row.lane.is_some());
        let timers = self.read_unleased(timers.copied().collect(), payload_unless_large::<DB>);
        let timers = timers.await?;

        let mut held = BTreeSet::new();
        let mut waits = Vec::new();
        for (timer, answer) in timers.iter().zip(gate.waits(&timers).await) {
            match answer {
                Ok(None) => continue,
                Ok(Some(wait)) => waits.push((timer, wait)),
                // The timer stays due, so the next search asks again.
                Err(_) => {}
            }
            held.insert(timer.position);
        }
        self.postpone(&waits).await?;
        Ok(chosen.extract_if(.., |row| held.contains(&row.id)).collect())
    }

    /// Postpones timers that wait for copies. They are woken when such a copy is settled, so the delay only serves to notice
    /// rarer changes, and grows with a timer's age.
    async fn postpone(&mut self, waits: &[(&Taken, TimerWait)]) -> Result<(), Error> {
        let mut alike: BTreeMap<(&str, bool), Vec<i64>> = BTreeMap::new();
        for (timer, wait) in waits {
            let ids = alike.entry((&wait.handler, wait.first.is_row_missing)).or_default();
            ids.push(timer.position);
        }

        let now = DB::SYNTAX.now;
        let mut statements = Vec::new();
        for ((handler, is_row_missing), ids) in alike {
            // A later message may write the missing row, so sort the timer after all others of its lane.
            let rank = if is_row_missing { "2" } else { "is_fresh" };
            let assignments = format!(
                "is_fresh = {rank}, error = {}, due_at = {now} + \
                   CASE WHEN {now} - waits_from < 120000 THEN 1000 + ({now} - waits_from) / 4 ELSE 30000 END",
                DB::SYNTAX.literal(&held_up_by(handler))
            );
            let rows = format!(
                "{} AND lane IS NOT NULL AND {}",
                (DB::INBOX.has_id)(&ids),
                is_due_timer::<DB>()
            );
            statements.push((DB::INBOX.update_unlocked)(&assignments, &rows));
        }
        let lane_of = |timer: &Taken, handler: &str| lane(self.queue.name(), handler, timer.key().unwrap_or_default());
        let own_lanes: Vec<i64> = waits.iter().map(|(timer, _)| lane_of(timer, "")).collect();
        statements.extend(firsts::<DB>(&own_lanes, SLEEPER));
        let sleepers = run_by_index(&self.queue.pool, &statements).await?.rows;
        self.has_made_due |= self.sleepers.add(&sleepers)?;

        // A copy that was settled meanwhile could not wake its timer.
        let lanes = Vec::from_iter(waits.iter().map(|(timer, wait)| lane_of(timer, &wait.handler)));
        let occupied = BTreeMap::from_iter(self.queue.look_up(&lanes, &[]).await?.lanes);
        for ((timer, wait), lane) in waits.iter().zip(lanes) {
            if occupied.get(&lane) != Some(&wait.first) {
                self.sleepers.add_id(timer.position);
            }
        }
        Ok(())
    }

    /// Reads rows without leasing them. `payload` returns the expression for their payloads.
    async fn read_unleased(&self, rows: Vec<DueRow>, payload: fn(&[DueRow]) -> String) -> Result<Vec<Taken>, Error> {
        let columns = format!("{}, {}", Taken::COLUMNS, payload(&rows));
        let select = |ids| format!("SELECT {columns} FROM idem_inbox WHERE {ids} ORDER BY id");
        let selects: Vec<String> = id_lists::<DB>(rows.iter().map(|row| row.id)).map(select).collect();
        let bytes = rows.iter().map(|row| row.bytes).sum();
        read(
            &fetch_by_index(&self.queue.pool, &selects, bytes).await?.rows,
            Taken::read,
        )
    }
}

fn is_due_timer<DB: Backend>() -> String {
    format!("{IS_UNTAKEN} AND due_at <= {}", DB::SYNTAX.now)
}
