//! Finds the first row of a *lane*, the queue of one ordering key.
//!
//! A row gets its lane and its place when it is inserted. A lane of messages has three *lists*: the messages that were sent to the
//! inbox, by id; the relayed events, by id; and the delayed messages, by time. Its first row is the one that has started, or else
//! the head that became due first. One list by time would swap messages when the clock steps back, and in one list by id, an event
//! that is relayed late would lose its place before a deadline. A lane of copies has a single list.
//!
//! The column `list` holds a row's [`Kind`] while it queues, and otherwise one of the constants here.

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::event::id::key_hash;
use crate::features::inbox::statements::{MOST_IDS, numbers};

/// A process has leased the row before. It stays first, even if an earlier row commits late.
pub(crate) const STARTED: &str = "started";
/// The row is a timer that waits for a message which misses a row, so it lets the later messages of its key pass.
pub(crate) const YIELDING: &str = "yielding";
/// The row has left its key's order for good. It waits for no other row, and none waits for it.
pub(crate) const UNORDERED: &str = "unordered";

/// The condition for a delayed message that no process has leased, so that it can still be cancelled.
pub(super) const IS_CANCELLABLE: &str = "kind = 'delayed' AND is_started = 0";

/// Returns a row's lane: the hash that rows share if they have to run one after the other. If two keys collide, they
/// merely wait for each other.
#[must_use]
pub fn lane(queue: &str, handler: &str, key: &[u8]) -> i64 {
    key_hash(&format!("{queue}\0{handler}\0{}", key.escape_ascii()))
}

/// What a row is, as the column `kind` says. Each kind has its own list in a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A job, a webhook or a tick, which was sent without a delay.
    Message,
    /// An event that a relay has sent.
    Event,
    /// A message that was sent with a time. So is a delayed event, if it has a key.
    Delayed,
    /// A message for one handler, which could not process it when it arrived.
    Copy,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Message, Self::Event, Self::Delayed, Self::Copy];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Message => "message",
            Self::Event => "event",
            Self::Delayed => "delayed",
            Self::Copy => "copy",
        }
    }
}

/// What the rows of a lane are.
#[derive(Debug, Clone, Copy)]
pub(crate) enum LaneOf {
    Messages,
    Copies,
}

impl LaneOf {
    /// For the rows with this value in the column `handler`.
    pub(super) fn handler(handler: &str) -> Self {
        if handler.is_empty() {
            Self::Messages
        } else {
            Self::Copies
        }
    }
}

/// Returns a subquery that evaluates `value` on the first row `h` that meets the condition, in one list of the lane `l.lane`.
pub(super) fn on_head<DB: Backend>(list: &str, condition: &str, value: &str) -> String {
    select_head::<DB>(&DB::SYNTAX.literal(list), condition, value)
}

fn select_head<DB: Backend>(list: &str, condition: &str, value: &str) -> String {
    // Force the index and name all its columns in the ORDER BY, or MySQL sorts the whole list. The other databases read the hint as
    // a comment. MariaDB only seeks if the list is compared for equality, with a binary string.
    format!(
        "(SELECT {value} FROM idem_inbox AS h /*!50720 FORCE INDEX (idem_inbox_lane) */ \
           WHERE h.list = {list} AND h.lane = {}{condition} ORDER BY h.list, h.lane, h.not_before, h.id LIMIT 1)",
        DB::INBOX.outer_lane
    )
}

/// Returns an expression that evaluates `value` on the first row `h` of the lane `l.lane`, or to 0 if the lane is empty. The value
/// has to be a number, and not `NULL`.
pub(crate) fn on_first_row<DB: Backend>(lane_of: LaneOf, value: &str) -> String {
    let lists: &[&str] = match lane_of {
        LaneOf::Messages => &[STARTED, Kind::Message.name(), Kind::Event.name(), Kind::Delayed.name()],
        LaneOf::Copies => &[STARTED, Kind::Copy.name()],
    };
    let time = format!("CASE WHEN h.list = '{STARTED}' THEN 0 ELSE h.waits_from END");

    // One subquery serves all lists, because planning it takes longer than running it.
    let head = select_head::<DB>("lists.name", "", &(DB::INBOX.with_place)(&time, value));
    let earliest = format!("(SELECT min({head}) FROM {})", (DB::INBOX.list_table)(lists));
    format!("coalesce({}, 0)", (DB::INBOX.without_place)(&earliest))
}

/// Returns an expression for the id of the first row in the lane of the row `l`. That is `l` itself if it keeps no order.
pub(crate) fn first_id<DB: Backend>(lane_of: LaneOf) -> String {
    let first = on_first_row::<DB>(lane_of, "h.id");
    format!("CASE WHEN l.lane IS NULL OR l.list = '{UNORDERED}' THEN l.id ELSE {first} END")
}

/// Like [`first_id`], for a row `l` that may be a message or a copy.
pub(crate) fn first_id_of_any<DB: Backend>() -> String {
    format!(
        "CASE WHEN l.handler = '' THEN {} ELSE {} END",
        first_id::<DB>(LaneOf::Messages),
        first_id::<DB>(LaneOf::Copies)
    )
}

/// Returns queries with one row for each of these lanes. It has the id of the lane's first row `h` if that meets the condition.
pub(super) fn select_firsts<DB: Backend>(lane_of: LaneOf, lanes: &[i64], condition: &str) -> Vec<String> {
    let id = on_first_row::<DB>(lane_of, &id_if(condition));
    let select = |lanes: &[i64]| format!("SELECT {id} FROM {}", (DB::INBOX.lane_table)(lanes));
    lanes.chunks(MOST_IDS).map(select).collect()
}

/// Returns the value for [`on_first_row`] that is the row's id if it meets the condition, and otherwise 0.
pub(super) fn id_if(condition: &str) -> String {
    format!("CASE WHEN {condition} THEN h.id ELSE 0 END")
}

/// Reads the ids that a query for [`id_if`] has found, from its first column.
pub(super) fn found_ids(rows: &[Box<dyn Row>]) -> Result<Vec<i64>, Error> {
    let mut ids = numbers(rows)?;
    ids.retain(|id| *id != 0);
    Ok(ids)
}

/// Returns the query for the ids of the timers in these lanes that let later messages pass.
pub(super) fn select_yielding(lanes: impl IntoIterator<Item = i64>) -> String {
    format!(
        "SELECT id FROM idem_inbox /*!50720 FORCE INDEX (idem_inbox_lane) */ WHERE list = '{YIELDING}' AND {}",
        one_of("lane", lanes)
    )
}

/// Returns the condition for all rows of these lanes, in a form that the index can serve.
pub(crate) fn in_lanes(lanes: impl IntoIterator<Item = i64>) -> String {
    let lists = Kind::ALL
        .map(Kind::name)
        .into_iter()
        .chain([STARTED, YIELDING, UNORDERED]);
    let lists = one_of("list", lists.map(|list| format!("'{list}'")));
    format!("{lists} AND {}", one_of("lane", lanes))
}
