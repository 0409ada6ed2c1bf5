//! Holds a [timer](crate::features::inbox::timers) that is first in its lane, while an earlier message of its key is elsewhere.
//!
//! A message moves from the outbox to its lane, and from there into a copy if it fails or its handler is paused. It is added to each
//! place before it leaves the previous one. So the places are read in that order, and a message that moves meanwhile is still seen.
//!
//! A timer that waits for the outbox asks again after growing pauses. One that waits for a copy sleeps, and can still be cancelled
//! by it. Settling the copy wakes it: each side commits its change and then reads the other's, so at least one sees both.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use crate::backend::Backend;
use crate::backend::inbox::LONGEST_OUTBOX_PAUSE;
use crate::error::Error;
use crate::features::inbox::lists::{LaneOf, YIELDING, first_id, on_head, select_firsts};
use crate::features::inbox::row::Taken;
use crate::features::inbox::search::{DueRow, is_due};
use crate::features::inbox::sleepers::IS_FOLLOWER;
use crate::features::inbox::statements::{MOST_IDS, by_id, fetch_by_index, read, run_by_index};
use crate::features::inbox::subscription::leasing::{LARGE_ROW, payload_unless_large};
use crate::features::inbox::subscription::{HeldTimers, Subscription};
use crate::features::inbox::timers::gate::TimerGate;
use crate::features::inbox::timers::is_released;
use crate::features::outbox::unsent::oldest_events;
use crate::util::copies::TimerWait;

/// How many bytes of timers are read at once.
const MOST_BYTES: usize = 4 * LARGE_ROW;

/// The first pause, in milliseconds, before a timer asks the outbox again.
const SHORTEST_OUTBOX_PAUSE: i64 = 50;

/// Why a timer must not start.
enum Hold {
    Outbox,
    Copy(TimerWait),
    /// It is no longer first, or the gate could not tell. It stays due.
    Unknown,
}

/// What a timer's row and the gate say about it.
struct Answer {
    id: i64,
    /// The copy that it has to wait for.
    wait: Result<Option<TimerWait>, String>,
    is_first: bool,
    /// The first timer of its lane that lets later messages pass.
    yielding: Option<i64>,
}

impl<DB: Backend> Subscription<DB> {
    /// Makes timers wait at this gate, until the next [`release`](Self::release).
    pub fn set_timer_gate(&mut self, gate: Box<dyn TimerGate>) {
        self.timer_gate = Some(gate);
    }

    /// Removes the timers that must not start yet from these rows, which a search has found first in their lanes. Adds those that are
    /// still due to `missed`.
    pub(super) async fn hold_timers(
        &mut self,
        rows: &mut Vec<DueRow>,
        missed: &mut Vec<DueRow>,
        held: &mut HeldTimers,
    ) -> Result<(), Error> {
        let timers: Vec<DueRow> = rows.iter().copied().filter(|row| row.timer.is_some()).collect();
        for timers in timers.chunks(MOST_IDS) {
            let holds = self.find_holds(timers).await?;
            if holds.is_empty() {
                continue;
            }
            let still_due = self.hold(timers, &holds, held).await?;
            rows.retain(|row| !holds.contains_key(&row.id));
            missed.extend(timers.iter().filter(|timer| still_due.contains(&timer.id)));
        }
        Ok(())
    }

    /// Returns, by their ids, the timers that have to wait.
    async fn find_holds(&mut self, timers: &[DueRow]) -> Result<BTreeMap<i64, Hold>, Error> {
        let mut holds = BTreeMap::new();
        let mut timers = timers.to_vec();
        for timer in self.extract_behind_outbox(&mut timers).await {
            holds.insert(timer.id, Hold::Outbox);
        }

        let mut passing = Vec::new();
        for answer in self.ask_gate(&timers).await? {
            match answer.wait {
                Ok(None) if answer.is_first => passing.extend(answer.yielding.map(|yielding| (answer.id, yielding))),
                Ok(Some(wait)) if answer.is_first => drop(holds.insert(answer.id, Hold::Copy(wait))),
                _ => drop(holds.insert(answer.id, Hold::Unknown)),
            }
        }

        // A timer must not pass an earlier one that has only yielded, and is about to be woken.
        for (id, yielding) in passing {
            let answers = self.ask_gate(&[DueRow::with_id(yielding)]).await?;
            if !answers.first().is_some_and(|answer| matches!(answer.wait, Ok(Some(_)))) {
                self.sleepers.add_id(yielding);
                holds.insert(id, Hold::Unknown);
            }
        }
        Ok(holds)
    }

    /// Removes and returns the timers whose key has an event from before their time that the relay has yet to send to this inbox.
    async fn extract_behind_outbox(&mut self, timers: &mut Vec<DueRow>) -> Vec<DueRow> {
        let Some(feed) = self.timer_gate.as_ref().and_then(|gate| gate.feed()) else {
            return Vec::new();
        };

        // While the outbox cannot be read, all timers wait. The relay reports that, and other keys go on.
        let began = Instant::now();
        if began < self.next_outbox_read {
            return std::mem::take(timers);
        }
        let key_hashes = timers.iter().filter_map(|row| Some(row.timer?.key_hash)).collect();
        let Ok(events) = oldest_events(&self.queue.pool, key_hashes).await else {
            self.next_outbox_read = Instant::now() + began.elapsed() * 3;
            return std::mem::take(timers);
        };

        let mut oldest = HashMap::new();
        for event in events {
            if feed(self.queue.name(), &event.topic) {
                let time = oldest.entry(event.key_hash).or_insert(event.time);
                *time = event.time.min(*time);
            }
        }
        let has_to_wait = |row: &mut DueRow| {
            let oldest = row.timer.and_then(|timer| oldest.get(&timer.key_hash));
            oldest.is_some_and(|time| *time < row.came_at)
        };
        timers.extract_if(.., has_to_wait).collect()
    }

    /// Reads the timers and their lanes, and then asks the gate about the copies. A timer that has gone gets no answer.
    async fn ask_gate(&self, timers: &[DueRow]) -> Result<Vec<Answer>, Error> {
        let Some(gate) = &self.timer_gate else {
            return Ok(Vec::new());
        };
        let mut answers = Vec::new();
        let mut timers = timers.iter().copied().peekable();
        while timers.peek().is_some() {
            let mut page = Vec::new();
            let mut bytes = 0;
            while let Some(row) = timers.next_if(|_| bytes < MOST_BYTES) {
                bytes += row.bytes;
                page.push(row);
            }
            let select = format!(
                "SELECT {}, {}, {}, {} FROM idem_inbox AS l WHERE {} ORDER BY l.id",
                Taken::COLUMNS,
                payload_unless_large::<DB>(&page),
                first_id::<DB>(LaneOf::Messages),
                on_head::<DB>(YIELDING, "", "h.id"),
                DueRow::condition::<DB>(&page)
            );
            let rows = fetch_by_index(&self.queue.pool, &[select], bytes).await?.rows;
            let messages = read(&rows, Taken::read)?;
            let lanes = read(&rows, |row| {
                Ok((row.number(Taken::WIDTH)?, row.optional_number(Taken::WIDTH + 1)?))
            })?;
            let waits = gate.waits(&messages).await;
            for ((message, (first, yielding)), wait) in messages.iter().zip(lanes).zip(waits) {
                answers.push(Answer {
                    id: message.position,
                    wait,
                    is_first: first == message.position,
                    yielding,
                });
            }
        }
        Ok(answers)
    }

    /// Stores the holds, and returns the ids of the timers that are still due, such as those that were locked.
    async fn hold(
        &mut self,
        timers: &[DueRow],
        holds: &BTreeMap<i64, Hold>,
        held: &mut HeldTimers,
    ) -> Result<BTreeSet<i64>, Error> {
        let mut for_outbox = Vec::new();
        let mut for_copies = Vec::new();
        let mut yielded_lanes = Vec::new();
        for row in timers {
            match holds.get(&row.id) {
                Some(Hold::Outbox) => {
                    for_outbox.push(row.id);
                    held.outbox_wait = held.outbox_wait.max(row.timer.map_or_default(|timer| timer.held_for));
                }
                Some(Hold::Copy(wait)) => {
                    for_copies.push((row.id, wait));
                    yielded_lanes.extend(row.lane.filter(|_| wait.first.is_row_missing));
                }
                Some(Hold::Unknown) | None => {}
            }
        }

        let mut statements = wait_for_copies::<DB>(&for_copies);
        if !for_outbox.is_empty() {
            statements.push(wait_for_outbox::<DB>(&for_outbox));
        }
        let awaited = self.timer_gate.as_ref().map_or_default(|gate| gate.awaited_handlers());
        // A copy that was settled meanwhile could not wake its timer, and a timer that yields makes way for the next row.
        statements.push(format!(
            "SELECT id, topic, CASE WHEN {} THEN 1 ELSE 0 END, CASE WHEN {} THEN 1 ELSE 0 END FROM idem_inbox AS l WHERE {} ORDER BY l.id",
            is_due::<DB>(),
            is_released::<DB>(&awaited),
            (DB::INBOX.has_id)(&Vec::from_iter(holds.keys().copied()))
        ));
        statements.extend(select_firsts::<DB>(LaneOf::Messages, &yielded_lanes, IS_FOLLOWER));
        let rows = run_by_index(&self.queue.pool, &statements).await?.rows;
        let (timers, sleepers) = rows.split_at(rows.len().saturating_sub(yielded_lanes.len()));
        self.has_made_due |= self.sleepers.add(sleepers)?;
        self.sleepers.has_held_timers |= !for_copies.is_empty();

        let mut still_due = BTreeSet::new();
        let timers = read(timers, |row| {
            Ok((row.number(0)?, row.text(1)?, row.number(2)? != 0, row.number(3)? != 0))
        })?;
        for (id, topic, is_due, is_released) in timers {
            held.topics.insert(topic);
            if is_due {
                still_due.insert(id);
            }
            if is_released {
                self.sleepers.add_id(id);
            }
        }
        Ok(still_due)
    }
}

/// Returns the statement that makes these timers due again after as long as they have been held so far.
fn wait_for_outbox<DB: Backend>(ids: &[i64]) -> String {
    let now = DB::SYNTAX.now;
    let pause = format!(
        "CASE WHEN due_at - held_at > {LONGEST_OUTBOX_PAUSE} THEN {LONGEST_OUTBOX_PAUSE} \
         WHEN due_at - held_at > {SHORTEST_OUTBOX_PAUSE} THEN due_at - held_at ELSE {SHORTEST_OUTBOX_PAUSE} END"
    );
    let assignments = format!("state = 'behind', due_at = {now} + {pause}, held_at = coalesce(held_at, {now})");
    update_due_timers::<DB>(&assignments, ids)
}

/// Returns the statements that put these timers to sleep, and record which copy each waits for.
fn wait_for_copies<DB: Backend>(timers: &[(i64, &TimerWait)]) -> Vec<String> {
    let sql = DB::SYNTAX;
    let mut alike: BTreeMap<String, Vec<(i64, i64)>> = BTreeMap::new();
    for (id, wait) in timers {
        // A later message may write the missing row.
        let list = if wait.first.is_row_missing { YIELDING } else { "delayed" };
        let assignments = format!(
            "state = 'behind', due_at = NULL, held_at = {}, list = '{list}', held_up_by = {}, waits_if_paused = {}",
            sql.now,
            sql.literal(&wait.handler),
            u8::from(wait.waits_if_paused)
        );
        alike.entry(assignments).or_default().push((*id, wait.first.position));
    }

    let mut statements = Vec::new();
    for (assignments, copies) in alike {
        let ids: Vec<i64> = copies.iter().map(|(id, _)| *id).collect();
        let assignments = format!("{assignments}, awaited_row = {}", by_id(copies, "NULL"));
        statements.push(update_due_timers::<DB>(&assignments, &ids));
    }
    statements
}

fn update_due_timers<DB: Backend>(assignments: &str, ids: &[i64]) -> String {
    let rows = format!(
        "{} AND list = 'delayed' AND {}",
        (DB::INBOX.has_id)(ids),
        is_due::<DB>()
    );
    (DB::INBOX.update_unlocked)(assignments, &rows)
}
