//! Reads events from the outbox, in three ways: with a cursor, in the order of their positions; separately for
//! *lagging* keys, whose events that cursor has already passed; and through their *blocks*, the rows of
//! `idem_outbox_blocks` that postpone an event, when those are due.
//!
//! Positions go back after `TRUNCATE … RESTART IDENTITY`, a restore, or a failover that loses commits. New events then
//! appear behind a cursor, and a later event beyond the cursor could overtake them. So each read that finds events also
//! checks the positions just behind its cursor.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::queries::{by_index, millis};
use crate::features::outbox::relay::fetch::{EventPage, Size, fetch};
use crate::features::outbox::relay::lanes::{KnownEvent, Lanes};
use crate::features::outbox::relay::ranges::Ranges;
use crate::features::outbox::relay::send::{Fate, QueuedEvent};
use crate::features::outbox::relay::settings::{Settings, WINDOW};
use crate::features::outbox::relay::watermark::Watermark;

const DUE_INTERVAL: Duration = Duration::from_millis(100);

/// If one key's queued events take `1 / LANES` of the relay's memory, the main read skips that key, so that it cannot
/// fill the memory. The key is then called *lagging*, and is read separately with its own cursor.
const LANES: usize = 16;

/// The most keys that one query reads for, among those that have fallen behind the main cursor (lagging keys).
const LAGGING_KEYS: usize = 64;

/// How many positions behind its cursor a read also checks, to notice events that appear there because the outbox's
/// positions were reset.
const LOOK_BEHIND: i64 = 1024;

/// Reads events from the outbox into the in-memory queues of their keys (the lanes).
///
/// Invariant: every event of this relay's keys lies beyond a cursor, unless it is in memory or held up by a row of
/// `idem_outbox_blocks`. That cursor is the key's own if the key is in `lagging` and the event has no `not_before`, and
/// otherwise it is `front`.
pub(super) struct Reader<'r, DB: Backend> {
    pub(super) connection: &'r RelayConnection<'r, DB>,
    pub(super) settings: &'r Settings,
    pub(super) watermark: Watermark,
    /// The cursor of the main read.
    pub(super) front: i64,
    /// The keys that the main read skips, by their hashes, each with its own cursor.
    pub(super) lagging: HashMap<i64, Lag>,
    size: Size,
    /// When the reader last read all rows of `idem_outbox_blocks` that were due. `None` makes the next such read start
    /// from the beginning.
    pub(super) read_due: Option<Instant>,
    has_more_due: bool,
    /// The time before which due retries are not read again. While some retries can get no slot for a call, the query
    /// has to skip them, and may be slow.
    rests_until: Instant,
    /// An upper bound on `published_at` for this relay's events that have a row in `idem_outbox_blocks`. It tells such
    /// an event from a newer one at the same position. `i64::MAX` until it is read from the table.
    pub(super) newest_blocked: i64,
    /// Whether an event appeared behind a cursor. The relay must then drop what it has in memory, and read from the
    /// start.
    pub(super) has_gone_back: bool,
}

/// The separate cursor of a key that has fallen behind the main read.
#[derive(Clone, Copy)]
pub(super) struct Lag {
    pub(super) cursor: i64,
    /// When an operator retried the failed event that held this key up.
    pub(super) retried_at: i64,
}

impl<'r, DB: Backend> Reader<'r, DB> {
    pub(super) fn new(connection: &'r RelayConnection<'r, DB>, settings: &'r Settings) -> Self {
        Self {
            connection,
            settings,
            watermark: Watermark::default(),
            front: 0,
            lagging: HashMap::new(),
            size: Size::first(settings),
            read_due: None,
            has_more_due: false,
            rests_until: Instant::now(),
            newest_blocked: i64::MAX,
            has_gone_back: false,
        }
    }

    /// Makes the next read start at the beginning of the outbox, as is needed when this relay's share of the keys
    /// changes.
    pub(super) fn rewind(&mut self) {
        self.front = 0;
        self.read_due = None;
    }

    /// Reads more events into the in-memory queues of their keys. Returns whether there is more to read right away.
    pub(super) async fn read(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>) -> Result<bool, Error> {
        // Read nothing without keys or without room in memory. If an event has appeared behind a cursor
        // (`has_gone_back`), ask for another round at once, in which the caller starts reading from the beginning.
        if ranges.is_empty() || !lanes.has_room() || self.has_gone_back {
            return Ok(self.has_gone_back);
        }

        // Update the position up to which no more events can commit. `lanes.during` keeps sending while a query runs.
        lanes.during(self.watermark.advance(self.connection)).await?;

        // Read when the newest postponed event was published, unless that is known. Queries need it to tell a postponed
        // event from a newer one that reuses its position.
        if self.newest_blocked == i64::MAX {
            let select = "SELECT max((SELECT o.published_at FROM outbox o WHERE o.position = b.position)) FROM idem_outbox_blocks b";
            let newest = self.connection.select("read its blocks", select, |row| row.number(0));
            self.newest_blocked = lanes.during(newest).await?.pop().unwrap_or(0);
        }

        // Run the three reads: of postponed events that are due, of keys that have fallen behind the main cursor, and
        // of the events after that cursor (`front`). Each returns whether it has more. The last one may make more keys
        // fall behind, so skip it while too many have.
        let read = async {
            let due = self.due(ranges, lanes).await?;
            let lagging = self.lagging(lanes).await?;
            let may_read_front = self.lagging.len() <= WINDOW && !self.has_gone_back;
            Ok::<_, Error>(may_read_front && self.front(ranges, lanes).await? || due || lagging)
        }
        .await;

        // Ask for more next time after a success. Ask for less after a failure, which may have been a timeout.
        match read {
            Ok(_) => self.size.grow(self.settings),
            Err(_) => self.size.shrink(self.watermark.position - self.front),
        }
        Ok(read? && lanes.has_room() || self.has_gone_back)
    }

    /// Returns the size of the next read, or `None` if the memory is full. Each of the three kinds of read gets up to a
    /// quarter of the memory, so none of them starves the others.
    fn size(&self, lanes: &Lanes<'_>) -> Option<Size> {
        let bytes = self.size.bytes.min(lanes.room());
        if bytes == 0 {
            return None;
        }
        Some(Size { bytes, ..self.size })
    }

    /// Reads the next events in the order of their positions, and advances the main cursor `front`. Returns whether
    /// there is more to read right away.
    async fn front(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>) -> Result<bool, Error> {
        // If the memory is full, read nothing now.
        let Some(size) = self.size(lanes) else { return Ok(true) };

        // Scan at most `size.span` positions, for unread events of this relay's keys.
        let after = self.front;
        let span_end = self.front.saturating_add(size.span);
        let columns = event_columns::<DB>(size);
        let select = self.in_turn(ranges, lanes, after, span_end, &columns, size.events);
        let EventPage { events, is_cut } = self.fetch("read events", &select, size, lanes).await?;

        // If the database has reused old positions, an earlier event may lie behind the cursor, and these events would
        // overtake it. If there is one, drop them: the caller starts again from the beginning.
        if !events.is_empty() && after > 0 {
            self.look_behind("look behind its cursor", after - LOOK_BEHIND, ranges, lanes)
                .await?;
        }

        if self.has_gone_back {
            return Ok(true);
        }

        // Advance the cursor to the last event of a full page, and otherwise to the end of the scanned span. It stops
        // short of positions at which an open transaction may still commit an event.
        let is_full = is_cut || events.len() == size.events;
        let reached = if is_full { last_of(&events) } else { span_end };
        self.front = self.advanced(after, reached);
        for (queued, fate) in events {
            let key = queued.key_hash;
            let cursor = queued.floor;
            let retried_at = 0;

            // A key with a long queue must not fill the memory. Leave its events in the table, and give the key its own
            // cursor in `lagging`, from which they are read later.
            let is_long = lanes.length(key) >= self.settings.max_bytes / LANES;
            if queued.is_in_lane() && (is_long || self.lagging.contains_key(&key)) {
                self.lagging.entry(key).or_insert(Lag { cursor, retried_at });
            } else {
                lanes.push(queued, fate);
            }
        }
        Ok(is_full || span_end < self.watermark.position)
    }

    /// Looks for an unread event between the position `after` and the main cursor. There is none unless the database
    /// has reused old positions, for example after losing commits.
    pub(super) async fn look_behind(
        &mut self,
        purpose: &'static str,
        after: i64,
        ranges: &Ranges<'_, DB>,
        lanes: &mut Lanes<'_>,
    ) -> Result<(), Error> {
        let select = by_index::<DB>(&self.in_turn(ranges, lanes, after, self.front, "1", 1));
        let found = lanes
            .during(self.connection.select(purpose, &select, |_| Ok(())))
            .await?;
        self.has_gone_back |= !found.is_empty();
        Ok(())
    }

    /// Returns a query for the unread events with positions above `after` and up to `last`, except those of keys that
    /// have their own cursor.
    ///
    /// The query finds nothing once this relay has lost a lease on some of its keys. The new holder may have unblocked
    /// a key whose events this relay's cursor already skipped, and a newer event of that key would overtake them.
    fn in_turn(
        &self,
        ranges: &Ranges<'_, DB>,
        lanes: &Lanes<'_>,
        after: i64,
        last: i64,
        columns: &str,
        limit: usize,
    ) -> String {
        format!(
            "{} AND o.position > {after} AND o.position <= {last} AND {} AND {} \
             AND (o.not_before IS NOT NULL OR NOT ({})) AND {} ORDER BY o.position LIMIT {limit}",
            self.unblocked(columns, "PRIMARY"),
            ranges.include("o"),
            ranges.fence("o"),
            one_of("o.key_hash + 0", self.lagging.keys().chain(&lanes.stopped)),
            unknown(lanes, after, |_| true),
        )
    }

    /// Reads the postponed events whose rows in `idem_outbox_blocks` are due, except retries that would get no slot for
    /// a call. Returns whether there is more to read right away.
    async fn due(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>) -> Result<bool, Error> {
        // If the memory is full, read nothing now.
        let Some(size) = self.size(lanes) else { return Ok(true) };

        // Search from the beginning if slots are free again for retries that earlier reads have left in the table.
        // Otherwise those rows are not scanned again, however many an outage has postponed.
        let skipped = lanes.share.to_skip();
        let is_from_start = self.read_due.is_none() || !skipped.covers(&lanes.share.left_behind);
        let now = DB::SYNTAX.now;
        let started = Instant::now();

        // Skip this read if a recent one found all that was due, or if retries lack slots and the pause after the last
        // read is not over. Also skip it while many keys have fallen behind, because a postponed event that is sent
        // adds its key to those.
        let lacks_slots = lanes.share.is_short();
        let read_due = self.read_due.filter(|_| !is_from_start);
        let is_recent = read_due.is_some_and(|at| at.elapsed() < DUE_INTERVAL);
        let should_pause = is_recent && !self.has_more_due || lacks_slots && started < self.rests_until;
        if should_pause || self.lagging.len() > WINDOW / 2 {
            return Ok(false);
        }

        // Search only the rows of `idem_outbox_blocks` that became due after the last read, less ten seconds. Older
        // ones have been handled and deleted, and scanning deleted rows is slow. A row that took longer to commit is
        // found by the periodic full search (`Run::sweep`).
        let look_back = read_due.map_or(Duration::MAX, |at| at.elapsed() + Duration::from_secs(10));

        // A topic that has just freed a slot while none was free is left out only once, so that other topics get a turn.
        let yielding = lanes.share.yielding.take();
        let has_no_permit = if skipped.is_all {
            "1 = 1".to_owned()
        } else {
            one_of(
                "o.aggregatetype",
                skipped.topics.iter().map(|topic| DB::SYNTAX.literal(topic)),
            )
        };

        // Read only a few retries at a time. One that gets no slot for a call is dropped from memory, and has to be
        // read again later.
        let limit = size.events.min(self.settings.concurrency.max(16) / 2);
        let select = format!(
            "SELECT b.position, b.key_hash, {now}, o.not_before, b.attempts, b.holds, b.retried_at, b.follows, \
             CASE WHEN b.error IS NULL THEN 0 ELSE 1 END, {} FROM idem_outbox_blocks b LEFT JOIN outbox o ON {} \
             WHERE b.due_at BETWEEN (SELECT {now} - {}) AND (SELECT {now}) AND {} AND NOT ({}) \
             AND (b.error IS NULL OR o.position IS NULL OR NOT ({has_no_permit})) ORDER BY b.due_at LIMIT {limit}",
            size.columns::<DB>(),
            self.belongs("b"),
            millis(look_back),
            ranges.include("b"),
            one_of("b.position + 0", lanes.known_after(0, |known| known.is_blocked)),
        );
        // Retries that are denied a slot while the query runs are noted apart from the earlier ones.
        let earlier = std::mem::take(&mut lanes.share.left_behind);
        let page = self.fetch("read the events that are due", &select, size, lanes).await;
        let is_complete = page
            .as_ref()
            .is_ok_and(|page| !page.is_cut && page.events.len() < limit);
        lanes
            .share
            .left_behind
            .extend(if is_complete { skipped } else { earlier });
        let EventPage { events, .. } = page?;

        // If the page was not full, all due events are read. While retries lack slots, the query has to skip them and
        // may be slow, so the next read then waits until five times this one's duration has passed.
        self.has_more_due = !is_complete;
        if !self.has_more_due {
            (self.read_due, self.rests_until) = (Some(started), started + started.elapsed() * 5);
        }

        for (queued, fate) in events {
            lanes.push(queued, fate);
        }
        Ok(self.has_more_due || yielding.is_some())
    }

    /// Reads more events for the keys that have fallen behind the main cursor, if their queues have room. A key that
    /// has caught up returns to the main read. Returns whether there is more to read right away.
    async fn lagging(&mut self, lanes: &mut Lanes<'_>) -> Result<bool, Error> {
        // If the memory is full, read nothing now.
        let Some(size) = self.size(lanes) else { return Ok(true) };

        // Choose the keys whose queues are at most half full, and that have not just failed. Prefer those that are
        // furthest behind.
        let mut keys: Vec<(i64, Lag)> = self.lagging.iter().map(|(key, lag)| (*key, *lag)).collect();
        let refill_below = self.settings.max_bytes / LANES / 2;
        keys.retain(|(key, _)| lanes.length(*key) <= refill_below && !lanes.stopped.contains(key));
        let has_more = keys.len() > LAGGING_KEYS.min(size.events);
        keys.sort_unstable_by_key(|(_, lag)| lag.cursor);
        keys.truncate(LAGGING_KEYS.min(size.events));

        // Divide the read's events equally among the keys. The division fails if there is no key.
        let Some(limit) = size.events.checked_div(keys.len()).map(|part| part.min(WINDOW / LANES)) else {
            return Ok(false);
        };

        let unblocked = self.unblocked(&event_columns::<DB>(size), "outbox_key");
        // Write `key_hash BETWEEN k AND k` instead of `= k`. PostgreSQL then needs the index on the key for the ORDER
        // BY, and cannot prefer to scan the primary key.
        let selects = keys.iter().map(|(key, lag)| {
            let after = lag.cursor - LOOK_BEHIND;
            format!(
                "{unblocked} AND o.key_hash BETWEEN {key} AND {key} AND o.position > {after} AND o.not_before IS NULL \
                 AND {} ORDER BY o.key_hash, o.position LIMIT {limit}",
                unknown(lanes, after, |known| known.key_hash == *key),
            )
        });
        let select = selects.collect::<Vec<String>>().join("; ");
        let EventPage { events, is_cut } = self.fetch("read the events of keys", &select, size, lanes).await?;

        // Group the events by key. Each query began a little before its key's cursor. An unread event there means that
        // the database has reused old positions, and the caller has to start again from the beginning.
        let mut by_key: HashMap<i64, Vec<_>> = HashMap::new();
        for event in events {
            let cursor = self.lagging.get(&event.0.key_hash).map_or(0, |lag| lag.cursor);
            self.has_gone_back |= event.0.position <= cursor;
            by_key.entry(event.0.key_hash).or_default().push(event);
        }

        if self.has_gone_back {
            return Ok(true);
        }

        // A key has caught up if it got fewer events than it asked for, and none were left out for lack of memory.
        for (key, mut lag) in keys {
            let events = by_key.remove(&key).unwrap_or_default();
            if events.len() < limit && !is_cut {
                self.lagging.remove(&key);
            } else {
                lag.cursor = self.advanced(lag.cursor, last_of(&events));
                self.lagging.insert(key, lag);
            }

            // If an operator retried the event that held this key up, the age of these events counts from then.
            for (mut queued, fate) in events {
                queued.retried_at = lag.retried_at;
                lanes.push(queued, fate);
            }
        }
        Ok(has_more || is_cut)
    }

    /// Advances a cursor to `reached`, but not past the watermark: the position above which an open transaction may
    /// still commit an event, which the cursor would skip.
    fn advanced(&self, cursor: i64, reached: i64) -> i64 {
        cursor.max(self.watermark.position.min(reached))
    }

    /// Runs a query for events, and keeps sending queued events meanwhile. Also notes the positions that the query
    /// returns.
    async fn fetch(
        &mut self,
        purpose: &'static str,
        select: &str,
        size: Size,
        lanes: &mut Lanes<'_>,
    ) -> Result<EventPage, Error> {
        let fetching = fetch(self.connection, self.settings, purpose, select, size);
        let mut fetched = lanes.during(fetching).await?;

        // Not all events fitted into memory, so ask only for as many next time.
        if fetched.is_cut {
            self.size.events = fetched.events.len().max(1);
        }

        // A postponed event (`is_blocked`) was noted when it was first read.
        for (queued, _) in fetched.events.iter_mut().filter(|(queued, _)| !queued.is_blocked) {
            // If this event fails, its key is later read again from here. No later event of the key can lie below it.
            queued.floor = self.watermark.position.min(queued.position - 1);
            self.watermark.saw(queued.position);

            // The query leaves out the events in memory. So if this position is known, the database has reused it.
            self.has_gone_back |= lanes.known.contains_key(&queued.position);
        }
        Ok(fetched)
    }

    /// Returns the SQL condition that the row of `idem_outbox_blocks` with the alias `block` was written for the event
    /// `o`, and not for an earlier event at the same position.
    pub(super) fn belongs(&self, block: &str) -> String {
        format!(
            "o.position = {block}.position AND o.key_hash + 0 = {block}.key_hash + 0 AND o.published_at <= {}",
            self.newest_blocked
        )
    }

    /// Returns the start of a query for the events that no row of `idem_outbox_blocks` holds up, either directly or
    /// through their key. The query uses the outbox's index with the name `index`.
    fn unblocked(&self, columns: &str, index: &str) -> String {
        let force = DB::OUTBOX.force_index;
        format!(
            "SELECT {columns} FROM outbox o {} \
             LEFT JOIN idem_outbox_blocks h {} ON h.holds = o.key_hash AND o.not_before IS NULL \
             LEFT JOIN idem_outbox_blocks b {} ON {} WHERE h.holds IS NULL AND b.position IS NULL",
            force(index),
            force("idem_outbox_blocks_holds"),
            force("PRIMARY"),
            self.belongs("b"),
        )
    }
}

/// Returns the columns that `fetch` expects, with `NULL` in place of those from `idem_outbox_blocks`.
fn event_columns<DB: Backend>(size: Size) -> String {
    let now = DB::SYNTAX.now;
    let event = size.columns::<DB>();
    format!("o.position, o.key_hash, {now}, o.not_before, NULL, NULL, NULL, NULL, 0, {event}")
}

/// Returns the SQL condition that an event beyond the position `after` is not in memory yet. A newer event at a known
/// position counts as a different event.
fn unknown(lanes: &Lanes<'_>, after: i64, is_wanted: impl Fn(KnownEvent) -> bool + Copy) -> String {
    let known = lanes.known.range(after + 1..).filter(|(_, known)| is_wanted(**known));
    let newest = known.map(|(_, known)| known.published_at).max().unwrap_or(0);
    let positions = one_of("o.position + 0", lanes.known_after(after, is_wanted));
    format!("(o.published_at > {newest} OR NOT ({positions}))")
}

fn last_of(events: &[(QueuedEvent, Option<Fate>)]) -> i64 {
    events.last().map_or(0, |(queued, _)| queued.position)
}
