//! Reads events: in the order of their positions, a lagging key's by themselves, and blocked ones when they are due.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::database::dialect::Backend;
use crate::database::portable::one_of;
use crate::database::portable::run::Row;
use crate::database::which::Kind;
use crate::error::Error;
use crate::outbox::outgoing::Outgoing;
use crate::outbox::relay::horizon::{Horizon, by_index};
use crate::outbox::relay::lanes::Lanes;
use crate::outbox::relay::ranges::Ranges;
use crate::outbox::relay::send::{Fate, Queued};
use crate::outbox::relay::settings::{Settings, millis};
use crate::outbox::table::Outbox;
use crate::verdict::received::Moment;

/// The most events in memory, and about the most bytes.
const WINDOW: usize = 4096;
const WINDOW_BYTES: usize = 64 << 20;

/// A key with this many events in its lane is left behind, so that it cannot fill the window.
const FULL_LANE: usize = 256;

/// How many lagging keys are read at once.
const LAGGING_KEYS: usize = 64;

const DUE_INTERVAL: Duration = Duration::from_millis(100);

/// Every event of the relay's ranges that is neither in memory nor blocked lies beyond a cursor: its key's, if that
/// lags, or else the front.
pub(super) struct Reader<'r, DB: Backend> {
    outbox: &'r Outbox<DB>,
    settings: &'r Settings,
    pub(super) horizon: Horizon,
    pub(super) front: i64,
    pub(super) lagging: HashMap<i64, Lag>,
    window: usize,
    /// When it last read all blocks that were due. `None` makes the next such read start from the beginning.
    pub(super) read_due: Option<Instant>,
    has_more_due: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Lag {
    pub(super) cursor: i64,
    /// When an operator had the event retried that the key has waited for.
    pub(super) retried_at: i64,
}

impl<'r, DB: Backend> Reader<'r, DB> {
    pub(super) fn new(outbox: &'r Outbox<DB>, settings: &'r Settings) -> Self {
        Self {
            outbox,
            settings,
            horizon: Horizon::default(),
            front: 0,
            lagging: HashMap::new(),
            // Until the size of events is known.
            window: 64,
            read_due: None,
            has_more_due: false,
        }
    }

    /// Starts from the beginning, as after a change of ranges.
    pub(super) fn rewind(&mut self) {
        (self.front, self.read_due) = (0, None);
    }

    /// Fills the lanes. Returns whether there is more to read right away.
    pub(super) async fn read(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>) -> Result<bool, Error> {
        if ranges.is_empty() || !self.has_room(lanes) {
            return Ok(false);
        }
        lanes.during(self.horizon.advance(self.outbox)).await?;
        // Each has the same room, so none of them starves the others.
        let limit = self.window / 4;
        let due = self.due(ranges, lanes, limit).await?;
        let lagging = self.lagging(lanes, limit).await?;
        let front = self.lagging.len() <= WINDOW && self.front(ranges, lanes, limit).await?;
        Ok((due || lagging || front) && self.has_room(lanes))
    }

    fn has_room(&self, lanes: &Lanes<'_>) -> bool {
        lanes.known.len() <= self.window / 2
    }

    async fn front(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>, limit: usize) -> Result<bool, Error> {
        let select = self.in_turn(ranges, lanes, (self.front, i64::MAX), limit);
        let events = self.fetch(&select, lanes).await?;
        let is_full = events.len() == limit;
        self.front = self.advanced(self.front, &events, is_full);
        for (queued, fate) in events {
            let key_hash = queued.key_hash;
            lanes.push(queued, fate);
            if lanes.length(key_hash) >= FULL_LANE.min(limit) {
                let (cursor, retried_at) = (self.front, 0);
                self.lagging.insert(key_hash, Lag { cursor, retried_at });
            }
        }
        Ok(is_full)
    }

    /// Selects the events between two positions whose keys do not lag.
    pub(super) fn in_turn(
        &self,
        ranges: &Ranges<'_, DB>,
        lanes: &Lanes<'_>,
        (after, last): (i64, i64),
        limit: usize,
    ) -> String {
        format!(
            "{} AND o.position > {after} AND o.position <= {last} AND {} AND NOT ({}) AND NOT ({}) \
             ORDER BY o.position LIMIT {limit}",
            unblocked(DB::KIND, "PRIMARY"),
            ranges.include("o"),
            one_of("o.key_hash + 0", self.lagging.keys().chain(&lanes.stopped)),
            one_of("o.position + 0", lanes.known_after(after, |_| true)),
        )
    }

    async fn lagging(&mut self, lanes: &mut Lanes<'_>, limit: usize) -> Result<bool, Error> {
        let mut keys: Vec<(i64, Lag)> = self.lagging.iter().map(|(key, lag)| (*key, *lag)).collect();
        keys.retain(|(key, _)| lanes.length(*key) <= FULL_LANE.min(limit) / 2 && !lanes.stopped.contains(key));
        let has_more = keys.len() > LAGGING_KEYS.min(limit);
        keys.sort_unstable_by_key(|(_, lag)| lag.cursor);
        keys.truncate(LAGGING_KEYS.min(limit));
        let Some(limit) = limit.checked_div(keys.len()).map(|share| share.min(FULL_LANE)) else {
            return Ok(false);
        };
        // With BETWEEN, PostgreSQL needs the key's index for the order, and cannot prefer the primary key.
        let selects = keys.iter().map(|(key, Lag { cursor, .. })| {
            format!(
                "{} AND o.key_hash BETWEEN {key} AND {key} AND o.position > {cursor} AND NOT ({}) \
                 ORDER BY o.key_hash, o.position LIMIT {limit}",
                unblocked(DB::KIND, "outbox_key"),
                one_of(
                    "o.position + 0",
                    lanes.known_after(*cursor, |known| known.key_hash == *key)
                ),
            )
        });
        let selects: Vec<String> = selects.collect();
        let mut by_key: HashMap<i64, Vec<_>> = HashMap::new();
        for event in self.fetch(&selects.join("; "), lanes).await? {
            by_key.entry(event.0.key_hash).or_default().push(event);
        }
        for (key, mut lag) in keys {
            let events = by_key.remove(&key).unwrap_or_default();
            if events.len() < limit {
                self.lagging.remove(&key);
            } else {
                lag.cursor = self.advanced(lag.cursor, &events, true);
                self.lagging.insert(key, lag);
            }
            for (mut queued, fate) in events {
                queued.retried_at = lag.retried_at;
                lanes.push(queued, fate);
            }
        }
        Ok(has_more)
    }

    async fn due(&mut self, ranges: &Ranges<'_, DB>, lanes: &mut Lanes<'_>, limit: usize) -> Result<bool, Error> {
        let is_recent = self.read_due.is_some_and(|at| at.elapsed() < DUE_INTERVAL);
        if is_recent && !self.has_more_due || self.lagging.len() > WINDOW / 2 {
            return Ok(false);
        }
        let (now, started) = (DB::KIND.now(), Instant::now());
        // Earlier ones are deleted rows. Should a block have taken longer to commit, the sweep makes up for it.
        let since = self
            .read_due
            .map_or(Duration::MAX, |at| at.elapsed() + Duration::from_secs(10));
        let select = format!(
            "SELECT b.position, b.key_hash, {now}, o.not_before, b.attempts, b.holds, b.retried_at, b.follows, {} \
             FROM idem_outbox_blocks b LEFT JOIN outbox o ON o.position = b.position \
             WHERE b.due_at BETWEEN (SELECT {now} - {}) AND (SELECT {now}) AND {} AND NOT ({}) ORDER BY b.due_at LIMIT {limit}",
            Outgoing::COLUMNS,
            millis(since),
            ranges.include("b"),
            one_of("b.position + 0", lanes.known_after(0, |known| known.is_blocked)),
        );
        let events = self.fetch(&select, lanes).await?;
        let is_full = events.len() == limit;
        self.has_more_due = is_full;
        if !is_full {
            self.read_due = Some(started);
        }
        for (queued, fate) in events {
            lanes.push(queued, fate);
        }
        Ok(is_full)
    }

    /// A cursor after a read, which has seen everything up to its last event, or to the end. Beyond the horizon, more
    /// may come.
    fn advanced(&self, cursor: i64, events: &[(Queued, Option<Fate>)], is_full: bool) -> i64 {
        let last = events.last().filter(|_| is_full).map(|(queued, _)| queued.position);
        cursor.max(self.horizon.position.min(last.unwrap_or(i64::MAX)))
    }

    async fn fetch(&mut self, select: &str, lanes: &mut Lanes<'_>) -> Result<Vec<(Queued, Option<Fate>)>, Error> {
        let select = by_index(DB::KIND, select);
        let mut events = lanes.during(self.outbox.select(&select, read)).await?;
        let mut bytes = 0;
        for (queued, _) in &mut events {
            let headers = queued.event.headers().map(|(_, value)| value.len());
            bytes += queued.event.payload().len() + headers.sum::<usize>();
            if !queued.is_blocked {
                queued.floor = self.horizon.position.min(queued.position - 1);
                self.horizon.saw(queued.position);
            }
            if let Some(source) = &self.settings.cloud_events {
                queued.event.add_cloud_events(source);
            }
        }
        if let Some(size) = bytes.checked_div(events.len()) {
            self.window = (WINDOW_BYTES / size.max(1)).clamp(64, WINDOW.min(self.window * 4));
        }
        Ok(events)
    }
}

/// Starts a query for events that have no block, and whose keys are not held. MySQL is told the index.
fn unblocked(sql: Kind, index: &str) -> String {
    let force = |index: &str| match sql {
        Kind::MySql => format!("FORCE INDEX ({index})"),
        Kind::Postgres | Kind::Sqlite => String::new(),
    };
    format!(
        "SELECT o.position, o.key_hash, {}, o.not_before, NULL, NULL, NULL, NULL, {} FROM outbox o {} \
         LEFT JOIN idem_outbox_blocks h {} ON h.holds = o.key_hash \
         LEFT JOIN idem_outbox_blocks b {} ON b.position = o.position WHERE h.holds IS NULL AND b.position IS NULL",
        sql.now(),
        Outgoing::COLUMNS,
        force(index),
        force("idem_outbox_blocks_holds"),
        force("PRIMARY"),
    )
}

/// An event, and its fate if it is not to be sent.
fn read(row: &dyn Row) -> sqlx::Result<(Queued, Option<Fate>)> {
    let (now, not_before, retried_at) = (row.number(2)?, row.number(3)?, row.optional_number(6)?);
    let event = Outgoing::read(row, 8)?;
    let fate = match retried_at {
        Some(_) if event.id().is_empty() => Some(Fate::Gone),
        None if not_before > now => Some(Fate::Later(not_before)),
        _ => None,
    };
    let queued = Queued {
        position: row.number(0)?,
        key_hash: row.number(1)?,
        is_blocked: retried_at.is_some(),
        holds: retried_at.is_none() || row.optional_number(5)?.is_some(),
        attempts: row.count(4)?,
        retried_at: retried_at.unwrap_or(0),
        floor: row.number(7)?,
        due_since: event.published_at.max(not_before),
        read: (now, Moment::now()),
        event,
    };
    Ok((queued, fate))
}
