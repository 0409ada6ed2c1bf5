//! Puts a *timer*, a delayed message with an ordering key, into its key's order once it is due.
//!
//! A timer has no lane while it waits, so it blocks nothing. When a search finds it due, it is inserted again with a
//! lane. Its new id puts it at the end of that lane, where it sleeps and is woken like any other row.
//!
//! An earlier message that has failed, or whose handler is paused, has left that lane and waits as a copy. Other messages
//! are then leased, and become copies too. A timer is postponed instead, so that the earlier message can still cancel it.
//! Settling a copy wakes it. Each side commits its change and then reads the other's, so at least one sees both.
//!
//! A timer with a lane has the state `behind`. Earlier releases deliver such a row, but do not reschedule it, which would
//! block its key until the new time.

use std::collections::{BTreeMap, BTreeSet};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::inbox::cancel::IS_UNTAKEN;
use crate::features::inbox::row::{Taken, lane};
use crate::features::inbox::search::DueRow;
use crate::features::inbox::statements::{MOST_IDS, SLEEPER, fetch_by_index, firsts, id_lists, read, run_by_index};
use crate::features::inbox::subscription::{Subscription, payload_unless_large};
use crate::features::inbox::timer_gate::TimerGate;
use crate::protocol::autonomous::Transaction;
use crate::util::copies::{TimerWait, held_up_by};

/// The columns that a timer keeps when it joins its lane.
const KEPT: &str = "version, queue, handler, message_id, topic, lane, is_fresh, attempt, is_redelivered, sent_at, \
    waits_from, size, headers, payload";

impl<DB: Backend> Subscription<DB> {
    /// Makes timers wait at this gate, until the next [`release`](Self::release).
    pub fn set_timer_gate(&mut self, gate: Box<dyn TimerGate>) {
        self.timer_gate = Some(gate);
    }

    /// Moves the timers among the `due` rows to the ends of their lanes, and removes them from that list. Returns them, and
    /// whether a lane's first row has to be woken. Without a delayed message, it sends no statement.
    pub(super) async fn join_lanes(&mut self, due: &mut Vec<DueRow>) -> Result<(Vec<DueRow>, bool), Error> {
        let delayed = due.iter().filter(|row| row.is_cancellable && row.lane.is_none());
        let mut delayed = self
            .read_unleased(delayed.copied().collect(), |_| "NULL".to_owned())
            .await?;
        delayed.sort_by_key(|row| (row.sent, row.position));
        let with_lane = |row: &Taken| Some((row.position, lane(self.queue.name(), "", row.key()?)));
        let timers: Vec<(i64, i64)> = delayed.iter().filter_map(with_lane).collect();

        let mut has_sleepers = false;
        for timers in timers.chunks(MOST_IDS) {
            has_sleepers |= self.insert_again(timers).await?;
        }
        let ids: BTreeSet<i64> = timers.iter().map(|(id, _)| *id).collect();
        Ok((due.extract_if(.., |row| ids.contains(&row.id)).collect(), has_sleepers))
    }

    /// Replaces the timers with these ids by sleeping rows in these lanes, in the order in which they became due. Returns
    /// whether one of them is first there.
    async fn insert_again(&mut self, timers: &[(i64, i64)]) -> Result<bool, Error> {
        let (ids, lanes): (Vec<i64>, BTreeSet<i64>) = timers.iter().copied().unzip();
        let ids = (DB::INBOX.has_id)(&ids);
        let case = |(id, lane): &(i64, i64)| format!("WHEN {id} THEN {lane}");
        let cases: Vec<String> = timers.iter().map(case).collect();

        // The update locks the rows, and the owner tells the next statements which ones it got.
        let mark = (DB::INBOX.update_unlocked)(
            &format!("owner = {}, lane = CASE id {} END", self.owner, cases.join(" ")),
            &format!("{ids} AND {}", is_due_timer::<DB>()),
        );
        let marked = self.ours(&ids);
        let change = format!(
            "{mark}; INSERT INTO idem_inbox ({KEPT}, state) SELECT {KEPT}, 'behind' FROM ( \
               SELECT * FROM idem_inbox /*!50720 FORCE INDEX (PRIMARY) */ WHERE {marked} ORDER BY id LIMIT {MOST_IDS} \
             ) AS timers ORDER BY waits_from, id; {}",
            (DB::INBOX.delete_unlocked)(&marked)
        );

        let mut statements = firsts::<DB>(&Vec::from_iter(lanes), SLEEPER);
        if DB::SYNTAX.is_embedded {
            // There, each statement would commit by itself.
            let mut tx = Transaction::begin(&self.queue.pool).await?;
            let changed = DB::query(tx.connection(), change).await.map(drop);
            tx.end(changed, Error::at_inbox).await?;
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
