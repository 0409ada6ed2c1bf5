//! Decides which of the rows that a search has found are leased, and leases them.

use std::collections::{BTreeSet, HashMap};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::background::owner_watch::OwnerWatch;
use crate::features::inbox::rank::TAKEN;
use crate::features::inbox::row::{Taken, lane};
use crate::features::inbox::search::{BRIEF_LOCK, DueRow, Stage, is_due};
use crate::features::inbox::statements::{MOST_IDS, SLEEPER, fetch_by_index, firsts, id_lists, read, run_by_index};
use crate::features::inbox::subscription::{Leased, Subscription};
use crate::features::inbox::timers::HELD;

/// In how many pieces a large row's payload is read.
const PIECES: usize = 8;
/// A row of this many bytes fits into the server's buffer for answers.
const SHORT_ANSWER: usize = 2 << 10;

/// The payload of a row with more bytes is read by itself.
pub(super) const LARGE_ROW: usize = 1 << 20;

fn is_large(row: &DueRow) -> bool {
    row.bytes > LARGE_ROW
}

/// Returns the expression for the payloads of these rows, which is `NULL` for a large one.
pub(super) fn payload_unless_large<DB: Backend>(rows: &[DueRow]) -> String {
    let large: Vec<i64> = rows.iter().filter(|row| is_large(row)).map(|row| row.id).collect();
    match large[..] {
        [] => "payload".to_owned(),
        _ => format!("CASE WHEN {} THEN NULL ELSE payload END", (DB::INBOX.has_id)(&large)),
    }
}

/// What became of the rows that a search found and that were not leased.
pub(super) struct Remainder {
    /// There was no room for these.
    pub(super) left: Vec<DueRow>,
    /// These were locked, were taken by another process, or are behind an earlier row of their key.
    pub(super) missed: Vec<DueRow>,
}

impl<DB: Backend> Subscription<DB> {
    /// Leases those of the rows that are first of their key, and for which their part has room.
    pub(super) async fn lease_due(
        &mut self,
        mut due: Vec<DueRow>,
        rooms: &[usize],
        is_ordered: bool,
        bytes: usize,
    ) -> Result<(Leased, Remainder), Error> {
        let timers = due.extract_if(.., |row| is_ordered && row.stage == Stage::Unjoined);
        let timers: Vec<DueRow> = timers.collect();
        self.pending.has_backlog = timers.len() >= MOST_IDS / 2;
        let has_new_timers = timers.iter().any(|row| !self.pending.contains(row.id));
        let joined = self.join_timers(&timers).await?;

        // Interleave the parts, so that they share the bytes: first each part's first row, then each one's second.
        let mut turns = vec![0; rooms.len()];
        due.sort_by_cached_key(|row| {
            turns[row.part] += 1;
            turns[row.part]
        });

        // Rows that we already hold show up as due again if their lease could not be extended.
        let (mut missed, mut due): (Vec<DueRow>, Vec<DueRow>) =
            due.into_iter().partition(|row| self.held.contains_key(&row.id));
        let found_in = |rows: &[DueRow], part| rows.iter().filter(|row| row.part == part).count();
        let is_full = |(part, room): (usize, &usize)| *room > 0 && found_in(&due, part) >= self.limit(*room);
        let mut has_more: Vec<bool> = rooms.iter().enumerate().map(is_full).collect();
        if !joined.is_empty() || has_new_timers {
            has_more.fill(true);
        }

        // What came after a timer has to wait for it, although the search could not see it in the lane.
        let came_after = |row: &DueRow, time: Option<i64>| row.is_first && time.is_some_and(|time| time < row.came_at);
        let is_blocked = |row: &mut DueRow| came_after(row, row.lane.and_then(|lane| self.pending.holder_of(lane)));
        let blocked: Vec<DueRow> = due.extract_if(.., is_blocked).collect();
        let is_overtaken = |row: &mut DueRow| came_after(row, row.lane.and_then(|lane| joined.get(&lane).copied()));
        let mut left: Vec<DueRow> = due.extract_if(.., is_overtaken).collect();
        self.postpone(&blocked).await?;

        let (mut first, mut followers): (Vec<DueRow>, Vec<DueRow>) =
            due.iter().partition(|row| row.is_first || !is_ordered);
        left.extend(followers.split_off(followers.len().min(MOST_IDS)));

        // If one of the chosen rows is a timer that has to wait, others probably are too. Hold them all, and fill the room again.
        let found_first = first.len();
        let mut chosen = choose(&mut first, rooms, bytes);
        self.hold_timers(&mut chosen, &mut missed).await?;
        if chosen.len() + first.len() < found_first {
            self.hold_timers(&mut first, &mut missed).await?;
            first.splice(..0, chosen);
            chosen = choose(&mut first, rooms, bytes);
        }
        let free = chosen.len() + first.len();
        self.meets_followers = followers.len() + timers.len() + blocked.len() + (found_first - free) > free;
        left.extend(first);
        let (rows, has_sleepers) = self.lease_rows(&chosen, &followers).await?;

        // More may also be due if rows were left over or lost to another process, or if a key's first row has to be woken.
        chosen.retain(|row| !self.held.contains_key(&row.id));
        for row in left.iter().chain(&chosen) {
            has_more[row.part] = true;
        }
        for row in &followers {
            has_more[row.part] |= has_sleepers;
        }
        missed.extend(chosen.into_iter().chain(followers));
        Ok((Leased { rows, has_more }, Remainder { left, missed }))
    }

    /// Hides these rows from the searches for a moment, because a timer that another transaction has locked may have to go first.
    async fn postpone(&self, rows: &[DueRow]) -> Result<(), Error> {
        let later = format!("due_at = {} + {}", DB::SYNTAX.now, BRIEF_LOCK.as_millis());
        let update = |ids| (DB::INBOX.update_unlocked)(&later, &format!("{ids} AND {}", is_due::<DB>()));
        let statements: Vec<String> = id_lists::<DB>(rows.iter().map(|row| row.id)).map(update).collect();
        run_by_index(&self.queue.pool, &statements).await.map(drop)
    }

    /// Leases the chosen rows, and clears the due times of the `followers`, which wait behind an earlier row of their
    /// key. Also returns whether the first row of one of those keys has no due time, and so has to be woken.
    async fn lease_rows(&mut self, chosen: &[DueRow], followers: &[DueRow]) -> Result<(Vec<Taken>, bool), Error> {
        // These updates skip rows that another transaction has locked.
        let update = DB::INBOX.update_unlocked;
        let ids = |rows: &[DueRow]| (DB::INBOX.has_id)(&rows.iter().map(|row| row.id).collect::<Vec<_>>());
        let still_due = |rows: &[DueRow]| format!("{} AND due_at > {HELD} AND due_at <= {}", ids(rows), DB::SYNTAX.now);
        let lanes = Vec::from_iter(followers.iter().filter_map(|row| row.lane).collect::<BTreeSet<_>>());
        let mut statements = Vec::new();
        if !followers.is_empty() {
            // A timer that was rescheduled meanwhile has left its lane, so nothing would wake it.
            let in_lane = format!("{} AND lane IS NOT NULL", still_due(followers));
            statements.push(update("due_at = NULL, owner = 0", &in_lane));
            statements.extend(firsts::<DB>(&lanes, SLEEPER));
        }

        let watch = OwnerWatch::of_pool(&self.queue.pool);
        if !chosen.is_empty() {
            // Assign `is_redelivered` before `is_fresh`. It needs the old value of `is_fresh`, and on MySQL an
            // assignment sees the result of the earlier ones.
            let lease = format!(
                "is_redelivered = CASE WHEN is_fresh = {TAKEN} THEN 1 ELSE is_redelivered END, is_fresh = {TAKEN}, \
                 owner = {}, due_at = {}",
                self.owner,
                self.lease_end()
            );
            let lease = update(&lease, &still_due(chosen));
            let ours = self.ours(&ids(chosen));
            let payload = payload_unless_large::<DB>(chosen);
            let columns = Taken::COLUMNS;
            let is_recorded = watch.as_ref().map_or("1", |watch| &watch.is_recorded);
            let select = format!("SELECT {columns}, {payload}, {is_recorded} FROM idem_inbox WHERE {ours} ORDER BY id");
            // A long answer waits for the client to read it. Commit before that, so that a frozen process holds no lock.
            if chosen.len() == 1 && chosen[0].bytes <= SHORT_ANSWER {
                statements.push(format!("{lease}; {select}"));
            } else {
                statements.extend([lease, select]);
            }
        }

        // Count the rows as held before sending, so that `release` covers them even if the response is lost.
        self.held.extend(chosen.iter().map(|row| (row.id, *row)));
        let bytes = chosen.iter().map(|row| row.bytes).sum();
        let rows = fetch_by_index(&self.queue.pool, &statements, bytes).await?.rows;

        // The result has one row for each of the followers' keys (`lanes`), and then the rows that were leased.
        let (sleepers, taken) = rows.split_at(lanes.len().min(rows.len()));
        let has_sleepers = self.sleepers.add(sleepers)?;

        // The rows may be another namespace's, if its data has been restored here.
        if let Some(watch) = watch
            && read(taken, |row| row.number(10))?.contains(&0)
        {
            watch.check.run().await?;
        }

        // Return the leased rows in the order of `chosen`. Any other was locked, or taken by another process.
        let read = read(taken, Taken::read)?.into_iter();
        let mut read: HashMap<i64, Taken> = read.map(|row| (row.position, row)).collect();
        let mut taken = Vec::new();
        for row in chosen {
            let leased = match read.remove(&row.id) {
                Some(leased) if is_large(row) => self.with_payload(leased, row.bytes).await?,
                leased => leased,
            };
            let Some(leased) = leased else {
                self.held.remove(&row.id);
                continue;
            };
            if !leased.handler.is_empty() {
                let message_lane = leased.key().map(|key| lane(self.queue.name(), "", key));
                self.held.insert(row.id, DueRow { message_lane, ..*row });
            }
            taken.push(leased);
        }
        Ok((taken, has_sleepers))
    }

    /// Adds the payload to a large row of about this many `bytes`. Returns `None` if the row's lease is lost meanwhile.
    ///
    /// It reads the payload in pieces, because decoding a result takes several times its size.
    async fn with_payload(&self, mut row: Taken, bytes: usize) -> Result<Option<Taken>, Error> {
        let ours = self.ours(&(DB::INBOX.has_id)(&[row.position]));
        let piece = bytes.div_ceil(PIECES);
        row.payload.reserve_exact(bytes);
        loop {
            let from = row.payload.len() + 1;
            let select = format!("SELECT substr(payload, {from}, {piece}) FROM idem_inbox WHERE {ours}");
            let rows = fetch_by_index(&self.queue.pool, &[select], bytes).await?.rows;
            let Some(more) = read(&rows, |row| row.optional_bytes(0))?.pop() else {
                return Ok(None);
            };
            let more = more.unwrap_or_default();
            row.payload.extend_from_slice(&more);
            if more.len() < piece {
                return Ok(Some(row));
            }
        }
    }
}

/// Removes the rows for which their parts have room, and returns them. The row that exceeds the limit of `bytes` is still
/// chosen, so that a large one cannot get stuck.
fn choose(rows: &mut Vec<DueRow>, rooms: &[usize], mut bytes: usize) -> Vec<DueRow> {
    let mut rooms = rooms.to_vec();
    let mut chosen = Vec::new();
    for row in std::mem::take(rows) {
        if rooms[row.part] > 0 && bytes > 0 && chosen.len() < MOST_IDS {
            rooms[row.part] -= 1;
            bytes = bytes.saturating_sub(row.bytes);
            chosen.push(row);
        } else {
            rows.push(row);
        }
    }
    chosen
}
