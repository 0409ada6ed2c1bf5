//! Holds a [timer](crate::features::inbox::timers) that is first in its lane, while an earlier message of its key waits as a copy.
//!
//! A message that has failed, or whose handler is paused, has left that lane. Other messages are then leased, and become copies
//! too. A timer is held instead, so that the earlier message can still cancel it. Settling or dropping a copy wakes it. Each side
//! commits its change and then reads the other's, so at least one sees both.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::inbox::rank::{IS_UNTAKEN, YIELDING};
use crate::features::inbox::row::{Taken, lane};
use crate::features::inbox::search::{DueRow, Stage, is_due};
use crate::features::inbox::statements::{MOST_IDS, SLEEPER, fetch_by_index, firsts, numbers, read, run_by_index};
use crate::features::inbox::subscription::Subscription;
use crate::features::inbox::subscription::leasing::{LARGE_ROW, payload_unless_large};
use crate::features::inbox::timers::HELD;
use crate::features::inbox::timers::gate::TimerGate;
use crate::util::copies::{TimerWait, held_up_by};

/// How many bytes of timers are read at once.
const MOST_BYTES: usize = 4 * LARGE_ROW;

/// A timer that has to wait.
struct Hold {
    row: DueRow,
    /// `None` if the gate could not tell.
    wait: Option<TimerWait>,
    key: Vec<u8>,
}

impl<DB: Backend> Subscription<DB> {
    /// Makes timers wait at this gate, until the next [`release`](Self::release).
    pub fn set_timer_gate(&mut self, gate: Box<dyn TimerGate>) {
        self.timer_gate = Some(gate);
    }

    /// Removes the timers that must not start yet from these rows, which are first in their lanes. Adds those that are still
    /// due to `missed`.
    pub(super) async fn hold_timers(&mut self, rows: &mut Vec<DueRow>, missed: &mut Vec<DueRow>) -> Result<(), Error> {
        let holds = self.ask_gate(rows).await?;
        if holds.is_empty() {
            return Ok(());
        }
        let ids: BTreeSet<i64> = holds.iter().map(|hold| hold.row.id).collect();
        rows.retain(|row| !ids.contains(&row.id));
        for holds in holds.chunks(MOST_IDS) {
            let due = self.hold(holds).await?;
            missed.extend(holds.iter().map(|hold| hold.row).filter(|row| due.contains(&row.id)));
        }
        Ok(())
    }

    /// Returns the timers among these rows that have to wait.
    async fn ask_gate(&self, rows: &[DueRow]) -> Result<Vec<Hold>, Error> {
        let Some(gate) = &self.timer_gate else {
            return Ok(Vec::new());
        };
        let mut holds = Vec::new();
        let timers: Vec<DueRow> = rows.iter().copied().filter(|row| row.stage.has_joined()).collect();
        let mut timers = timers.into_iter().peekable();
        while timers.peek().is_some() {
            let mut page = Vec::new();
            let mut bytes = 0;
            while let Some(row) = timers.next_if(|_| page.len() < MOST_IDS && bytes < MOST_BYTES) {
                bytes += row.bytes;
                page.push(row);
            }
            let by_id: BTreeMap<i64, DueRow> = page.iter().map(|row| (row.id, *row)).collect();
            let select = format!(
                "SELECT {}, {} FROM idem_inbox WHERE {} ORDER BY id",
                Taken::COLUMNS,
                payload_unless_large::<DB>(&page),
                (DB::INBOX.has_id)(&Vec::from_iter(by_id.keys().copied()))
            );
            let messages = read(
                &fetch_by_index(&self.queue.pool, &[select], bytes).await?.rows,
                Taken::read,
            )?;
            for (message, answer) in messages.iter().zip(gate.waits(&messages).await) {
                if let Some(&row) = by_id.get(&message.position)
                    && answer != Ok(None)
                {
                    let key = message.key().unwrap_or_default().to_vec();
                    let wait = answer.ok().flatten();
                    holds.push(Hold { row, wait, key });
                }
            }
        }
        Ok(holds)
    }

    /// Holds the timers, and returns the ids of those that are still due: they are locked, or the gate could not tell.
    async fn hold(&mut self, holds: &[Hold]) -> Result<BTreeSet<i64>, Error> {
        let waits: Vec<(&Hold, &TimerWait)> = holds
            .iter()
            .filter_map(|hold| Some(hold).zip(hold.wait.as_ref()))
            .collect();
        let mut alike: BTreeMap<(&str, bool), Vec<i64>> = BTreeMap::new();
        let mut yielded_lanes = Vec::new();
        for (hold, wait) in &waits {
            let ids = alike.entry((&wait.handler, wait.first.is_row_missing)).or_default();
            ids.push(hold.row.id);
            yielded_lanes.extend(hold.row.lane.filter(|_| wait.first.is_row_missing));
        }

        let due_timers = |ids: &[i64]| {
            let ids = (DB::INBOX.has_id)(ids);
            format!("{ids} AND lane IS NOT NULL AND {IS_UNTAKEN} AND {}", is_due::<DB>())
        };
        let mut statements = Vec::new();
        for ((handler, is_row_missing), ids) in alike {
            let error = DB::SYNTAX.literal(&held_up_by(handler));
            let mut assignments = format!("due_at = {HELD}, error = {error}");
            if is_row_missing {
                // A later message may write the missing row.
                assignments = format!("{assignments}, is_fresh = {YIELDING}");
            }
            statements.push((DB::INBOX.update_unlocked)(&assignments, &due_timers(&ids)));
        }
        let ids: Vec<i64> = holds.iter().map(|hold| hold.row.id).collect();
        statements.push(format!(
            "SELECT id FROM idem_inbox WHERE {} ORDER BY id",
            due_timers(&ids)
        ));
        statements.extend(firsts::<DB>(&yielded_lanes, SLEEPER));
        let rows = run_by_index(&self.queue.pool, &statements).await?.rows;
        let (due, sleepers) = rows.split_at(rows.len().saturating_sub(yielded_lanes.len()));
        self.has_made_due |= self.sleepers.add(sleepers)?;
        self.review.note_hold();

        // A copy that was settled meanwhile could not wake its timer.
        let lane_of_copy = |(hold, wait): &(&Hold, &TimerWait)| lane(self.queue.name(), &wait.handler, &hold.key);
        let lanes: Vec<i64> = waits.iter().map(lane_of_copy).collect();
        let occupied: HashMap<_, _> = HashMap::from_iter(self.queue.look_up(&lanes, &[]).await?.lanes);
        for ((hold, wait), lane) in waits.iter().zip(lanes) {
            if occupied.get(&lane) != Some(&wait.first) {
                self.sleepers.add_id(hold.row.id);
            }
        }
        Ok(BTreeSet::from_iter(numbers(due)?))
    }

    /// If it is time, reads a page of the held timers, and wakes those that are free. `has_timers` says whether there are any,
    /// if a search for sleepers has just found that out.
    pub(super) async fn review_timers(&mut self, has_timers: Option<bool>) -> Result<(), Error> {
        let began = Instant::now();
        let standings = || self.timer_gate.as_ref().map_or(0, |gate| gate.standings());
        let Some(cursor) = self.review.next_page(has_timers, standings) else {
            return Ok(());
        };

        let select = format!(
            "SELECT {} FROM idem_inbox AS l {} WHERE {} AND due_at = {HELD} AND id > {cursor} ORDER BY l.due_at, l.id LIMIT {MOST_IDS}",
            DueRow::columns::<DB>("0"),
            DB::INBOX.due_index,
            self.queue.rows_of(""),
        );
        let page = read(&run_by_index(&self.queue.pool, &[select]).await?.rows, DueRow::read)?;
        let mut free: BTreeSet<i64> = page.iter().map(|row| row.id).collect();
        for hold in self.ask_gate(&page).await? {
            let must_yield = hold.wait.is_some_and(|wait| wait.first.is_row_missing);
            if !must_yield || hold.row.stage == Stage::Yielding {
                free.remove(&hold.row.id);
            }
        }
        for id in &free {
            self.sleepers.add_id(*id);
        }

        let last = page.get(MOST_IDS - 1).map(|row| row.id);
        self.review.note_page(last, !free.is_empty(), began.elapsed());
        Ok(())
    }
}
