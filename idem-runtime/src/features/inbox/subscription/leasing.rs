//! Decides which of the rows that a search has found are leased, and leases them.
//!
//! If an earlier row commits late, two processes can each find another row first in one lane. So a process commits its lease, and
//! then checks that no other row of the lane has one. At least one of the two sees the other, and gives its row back. A unique
//! index would do the same, but on MySQL its gap locks make the leases of different keys deadlock.

use std::collections::{BTreeSet, HashMap};

use crate::backend::Backend;
use crate::error::Error;
use crate::features::background::owner_watch::OwnerWatch;
use crate::features::inbox::lists::{STARTED, UNORDERED, on_head, select_firsts};
use crate::features::inbox::row::Taken;
use crate::features::inbox::search::{BRIEF_LOCK, DueRow};
use crate::features::inbox::sleepers::IS_FOLLOWER;
use crate::features::inbox::statements::{MOST_IDS, by_id, fetch_by_index, read, run_by_index};
use crate::features::inbox::subscription::{HeldTimers, Leased, Subscription};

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
        if !is_ordered {
            for row in &mut due {
                row.is_first = true;
                row.timer = None;
            }
        }

        // Interleave the parts, so that they share the bytes: first each part's first row, then each one's second.
        let mut turns = vec![0; rooms.len()];
        due.sort_by_cached_key(|row| {
            turns[row.part] += 1;
            turns[row.part]
        });

        // Rows that we already hold show up as due again if their lease could not be extended.
        let (mut missed, due): (Vec<DueRow>, Vec<DueRow>) =
            due.into_iter().partition(|row| self.held.contains_key(&row.id));
        let found_in = |rows: &[DueRow], part| rows.iter().filter(|row| row.part == part).count();
        let is_full = |(part, room): (usize, &usize)| *room > 0 && found_in(&due, part) >= self.limit(*room);
        let mut has_more: Vec<bool> = rooms.iter().enumerate().map(is_full).collect();

        let (mut first, mut followers): (Vec<DueRow>, Vec<DueRow>) = due.iter().partition(|row| row.is_first);
        let mut left = followers.split_off(followers.len().min(MOST_IDS));

        // If one of the chosen rows is a timer that has to wait, others probably are too. Hold them all, and fill the room again.
        let mut held_timers = HeldTimers::default();
        let found_first = first.len();
        let mut chosen = choose(&mut first, rooms, bytes);
        self.hold_timers(&mut chosen, &mut missed, &mut held_timers).await?;
        if chosen.len() + first.len() < found_first {
            self.hold_timers(&mut first, &mut missed, &mut held_timers).await?;
            first.splice(..0, chosen);
            chosen = choose(&mut first, rooms, bytes);
        }
        let free = chosen.len() + first.len();
        self.meets_followers = followers.len() + (found_first - free) > free;
        left.extend(first);
        let (rows, has_sleepers) = self.lease_rows(&chosen, &followers, is_ordered).await?;

        // More may also be due if rows were left over or lost to another process, or if a key's first row has to be woken.
        chosen.retain(|row| !self.held.contains_key(&row.id));
        for row in left.iter().chain(&chosen) {
            has_more[row.part] = true;
        }
        for row in &followers {
            has_more[row.part] |= has_sleepers;
        }
        missed.extend(chosen.into_iter().chain(followers));
        let leased = Leased {
            rows,
            has_more,
            held_timers,
        };
        Ok((leased, Remainder { left, missed }))
    }

    /// Leases the chosen rows, and clears the due times of the `followers`, which wait behind an earlier row of their
    /// key. Also returns whether the first row of one of those keys has no due time, and so has to be woken.
    async fn lease_rows(
        &mut self,
        chosen: &[DueRow],
        followers: &[DueRow],
        is_ordered: bool,
    ) -> Result<(Vec<Taken>, bool), Error> {
        let lanes = Vec::from_iter(followers.iter().filter_map(|row| row.lane).collect::<BTreeSet<_>>());
        let mut statements = Vec::new();
        if !followers.is_empty() {
            statements.push(update_if_due::<DB>("due_at = NULL, leased_by = 0", followers));
            statements.extend(select_firsts::<DB>(self.lane_of, &lanes, IS_FOLLOWER));
        }

        let watch = OwnerWatch::of_pool(&self.queue.pool);
        if !chosen.is_empty() {
            let is_recorded = watch.as_ref().map_or("1", |watch| &watch.is_recorded);
            statements.extend(self.lease_statements(chosen, is_recorded, is_ordered));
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
            && read(taken, |row| row.number(Taken::WIDTH))?.contains(&0)
        {
            watch.check.run().await?;
        }

        let rivals = read(taken, |row| row.optional_number(Taken::WIDTH + 1))?;
        let mut uncontested = HashMap::new();
        let mut contested = Vec::new();
        for (row, rival) in read(taken, Taken::read)?.into_iter().zip(rivals) {
            match rival {
                Some(_) => contested.push(row.position),
                None => drop(uncontested.insert(row.position, row)),
            }
        }
        self.give_back(&contested).await?;

        // Return the leased rows in the order of `chosen`. Any other was locked, or taken by another process.
        let mut taken = Vec::new();
        for row in chosen {
            let leased = match uncontested.remove(&row.id) {
                Some(leased) if is_large(row) => self.with_payload(leased, row.bytes).await?,
                leased => leased,
            };
            let Some(leased) = leased else {
                self.held.remove(&row.id);
                continue;
            };
            if let Some(key) = leased.ordering_key.as_ref().filter(|_| !leased.handler.is_empty()) {
                self.copy_keys.insert(row.id, key.clone());
            }
            taken.push(leased);
        }
        Ok((taken, has_sleepers))
    }

    /// Returns the statements that lease these rows and then read them. Behind each row's payload come `is_recorded`, and the id of
    /// another row of its lane that is leased too.
    fn lease_statements(&self, rows: &[DueRow], is_recorded: &str, is_ordered: bool) -> Vec<String> {
        // Assign `is_redelivered` before `is_started`. It needs the old value, and on MySQL an assignment sees the result of the
        // earlier ones.
        let assignments = format!(
            "is_redelivered = CASE WHEN is_started = 1 THEN 1 ELSE is_redelivered END, is_started = 1, \
             list = CASE WHEN list = '{UNORDERED}' THEN list ELSE '{STARTED}' END, leased_by = {}, due_at = {}",
            self.owner,
            self.lease_end()
        );
        let lease = update_if_due::<DB>(&assignments, rows);

        let may_have_rivals = is_ordered && rows.iter().any(|row| row.lane.is_some());
        let mut rival = "NULL".to_owned();
        if may_have_rivals {
            let other = on_head::<DB>(STARTED, " AND h.id <> l.id AND h.leased_by <> 0", "h.id");
            rival = format!("CASE WHEN l.list = '{STARTED}' THEN {other} END");
        }
        let select = format!(
            "SELECT {}, {}, {is_recorded}, {rival} FROM idem_inbox AS l WHERE {} ORDER BY l.id",
            Taken::COLUMNS,
            payload_unless_large::<DB>(rows),
            self.ours(&DueRow::condition::<DB>(rows))
        );

        // A long answer waits for the client to read it. Commit before that, so that a frozen process holds no lock.
        match rows {
            [row] if row.bytes <= SHORT_ANSWER && !may_have_rivals => vec![format!("{lease}; {select}")],
            _ => vec![lease, select],
        }
    }

    /// Ends the leases of rows that no handler has got, and makes each as it was before unless it has been delivered earlier.
    async fn give_back(&self, ids: &[i64]) -> Result<(), Error> {
        if ids.is_empty() {
            return Ok(());
        }
        let assignments = format!(
            "leased_by = 0, due_at = {} + {}, is_started = is_redelivered, list = CASE WHEN is_redelivered = 0 THEN kind ELSE list END",
            DB::SYNTAX.now,
            BRIEF_LOCK.as_millis()
        );
        let update = (DB::INBOX.update_unlocked)(&assignments, &self.ours(&(DB::INBOX.has_id)(ids)));
        run_by_index(&self.queue.pool, &[update]).await.map(drop)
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

/// Returns the UPDATE of those of the rows that are still due, and not locked. It leaves out a timer that has been rescheduled, because
/// that has another place in its lane than the search has seen.
fn update_if_due<DB: Backend>(assignments: &str, rows: &[DueRow]) -> String {
    let mut condition = format!("{} AND due_at <= {}", DueRow::condition::<DB>(rows), DB::SYNTAX.now);
    let timers = rows.iter().filter(|row| row.is_first && row.timer.is_some());
    let places: Vec<(i64, i64)> = timers.map(|row| (row.id, row.came_at)).collect();
    if !places.is_empty() {
        condition = format!("{condition} AND waits_from = {}", by_id(places, "waits_from"));
    }
    (DB::INBOX.update_unlocked)(assignments, &condition)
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
