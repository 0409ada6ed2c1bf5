//! A partition, from its assignment until it is revoked. Each assignment starts with new state, which late
//! acknowledgements from an earlier assignment cannot reach.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rdkafka::Offset;
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use tokio_util::sync::CancellationToken;

use super::acks::{AckHandle, Assignment, Common};
use super::connection::client_queue_bytes;
use super::offsets::Lag;
use crate::brokers::budget::Reservation;
use crate::brokers::{Incoming, Origin};

/// A partition is paused with this many bytes waiting, and resumed with half of that. A pause discards what the client
/// has prefetched, so it must not happen each time that the window is full.
const MOST_WAITING: usize = 4 << 20;

/// For how long a paused partition waits for more room in the budget than it needs. Stuck partitions may never leave more.
const MARGIN_FOR: Duration = Duration::from_secs(1);

pub(super) struct Partition {
    assignment: Arc<Assignment>,
    cancelled: CancellationToken,
    waiting: VecDeque<(Record, Reservation)>,
    waiting_bytes: usize,
    paused_since: Option<Instant>,
    next: Option<i64>,
    /// The offset after the markers that follow the last record, until it is committed.
    passed: Option<i64>,
    /// The number of the first record whose offset may be committed.
    first_of_log: u64,
    /// The records from this offset on were produced after the assignment, so no earlier owner can have started them.
    first_fresh: Option<i64>,
    /// Whether the client has met the end, and has not been asked for its position since.
    may_follow_markers: bool,
    pub(super) lag: Lag,
}

impl Partition {
    pub(super) fn new(common: &Arc<Common>, cancelled: CancellationToken) -> Self {
        Self {
            assignment: Arc::new(Assignment {
                common: Arc::clone(common),
                window: Mutex::default(),
                is_revoked: AtomicBool::new(false),
                is_paused: AtomicBool::new(false),
                started_bytes: AtomicUsize::new(0),
            }),
            cancelled,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            paused_since: None,
            next: None,
            passed: None,
            first_of_log: 0,
            first_fresh: None,
            may_follow_markers: false,
            lag: Lag::default(),
        }
    }

    /// The offset after the last one that the client has handed out or passed.
    pub(super) fn next(&self) -> Option<i64> {
        self.next
    }

    /// Returns the record's size.
    pub(super) fn push(&mut self, message: &BorrowedMessage<'_>) -> usize {
        let record = Record::of(message);
        let (size, next) = (record.size(), record.offset.saturating_add(1));
        let reservation = self.assignment.common.budget.reserve(&record.payload, &record.headers);
        (self.next, self.passed) = (Some(next), None);
        self.lag.note_position(next);
        self.may_follow_markers = false;
        self.waiting_bytes += size;
        self.assignment.common.held_bytes.fetch_add(size, Relaxed);
        self.waiting.push_back((record, reservation));
        size
    }

    /// Notes where the broker says that the partition ends.
    pub(super) fn note_end(&mut self, end: i64) {
        self.first_fresh.get_or_insert(end);
        self.lag.note_end(end);
    }

    /// Notes that the client has handed out all records that the partition has.
    pub(super) fn note_meeting_end(&mut self) {
        self.first_fresh.get_or_insert(self.next.unwrap_or(0));
        self.may_follow_markers = true;
        self.lag.note_meeting_end();
    }

    pub(super) fn may_follow_markers(&self) -> bool {
        self.may_follow_markers
    }

    /// Takes the client's position at the end, before which no record is left. A commit that stayed before the marker of a
    /// transaction would be out of range once the marker expires, and look like a loss.
    pub(super) fn pass_markers(&mut self, position: Offset) {
        if std::mem::take(&mut self.may_follow_markers)
            && let Offset::Offset(offset) = position
            && self.next < Some(offset)
        {
            self.next = Some(offset);
            self.passed = Some(offset);
        }
    }

    /// Handles a log that has been replaced. The records that were received still run, but their offsets are never
    /// committed, since that would skip records of the new log.
    pub(super) fn forget_offsets(&mut self) {
        self.first_of_log = self.assignment.window().next_number() + self.waiting.len() as u64;
        self.passed = None;
        self.may_follow_markers = false;
        self.lag.forget_position();
    }

    /// The next record, if the window has room for it.
    pub(super) fn start(&mut self) -> Option<Incoming> {
        let (mut window, ahead) = (self.assignment.window(), self.assignment.common.ahead);
        if window.len() >= ahead {
            return None;
        }
        let (record, reservation) = self.waiting.pop_front()?;
        let size = record.size();
        self.waiting_bytes -= size;
        self.assignment.started_bytes.fetch_add(size, Relaxed);
        let number = window.start(record.offset);
        let is_fresh = self.first_fresh.is_some_and(|first| record.offset >= first);
        Some(Incoming {
            reservation,
            payload: record.payload,
            headers: record.headers,
            producer_id: None,
            position: Some(record.position),
            key: record.key.clone(),
            origin: record.origin,
            attempt: 1,
            // The previous owner cannot have started more than one window of records.
            is_redelivered: number < ahead as u64 && !is_fresh,
            sent: record.sent,
            cancelled: self.cancelled.clone(),
            handle: Box::new(AckHandle {
                assignment: Arc::clone(&self.assignment),
                number,
                size,
                key: record.key,
            }),
        })
    }

    /// The bytes of the records that wait or are unsettled.
    pub(super) fn held(&self) -> usize {
        self.waiting_bytes + self.assignment.started_bytes.load(Relaxed)
    }

    /// How many records have not reached the loop. Holes count as records, unless only holes are left.
    pub(super) fn backlog(&self) -> u64 {
        self.lag.offsets().saturating_add(self.waiting.len() as u64)
    }

    /// Whether records wait for room in the window, whose first record was overtaken at least this long ago.
    pub(super) fn is_blocked(&self, time: Duration) -> bool {
        !self.waiting.is_empty() && (self.assignment.window().overtaken_since).is_some_and(|it| it.elapsed() >= time)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_since.is_some()
    }

    /// Returns whether the partition is paused from now on.
    pub(super) fn decide_pause(&mut self, shares: Shares) -> bool {
        let (margin, shares) = match self.paused_since {
            None => (1, shares),
            Some(since) if since.elapsed() < MARGIN_FOR => (2, shares.with_margin()),
            Some(_) => (2, shares),
        };
        let pauses = margin * self.waiting_bytes > MOST_WAITING || !shares.admit(margin * self.held());
        self.paused_since = pauses.then(|| self.paused_since.unwrap_or_else(Instant::now));
        self.assignment.is_paused.store(pauses, Relaxed);
        pauses
    }

    pub(super) fn is_worth_a_commit(&self) -> bool {
        let done = self.assignment.window().committable();
        done.is_some_and(|(records, _)| self.assignment.is_worth_a_commit(records))
    }

    /// How many records are done, and the offset to commit for them.
    pub(super) fn committable(&mut self) -> Option<(usize, i64)> {
        let mut window = self.assignment.window();
        window.discard_before(self.first_of_log);
        let done = window.committable();
        let records = done.map_or(0, |(records, _)| records);
        let is_all_done = self.waiting.is_empty() && records == window.len();
        let passed = self.passed.filter(|_| is_all_done);
        passed.map(|offset| (records, offset)).or(done)
    }

    pub(super) fn committed(&mut self, records: usize, offset: i64) {
        self.assignment.window().committed(records);
        self.passed.take_if(|passed| *passed == offset);
    }

    pub(super) fn cancel(&self) {
        self.cancelled.cancel();
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        self.cancel();
        self.assignment.is_revoked.store(true, Relaxed);
        self.assignment.common.held_bytes.fetch_sub(self.waiting_bytes, Relaxed);
    }
}

struct Record {
    offset: i64,
    position: String,
    origin: Origin,
    key: Option<Vec<u8>>,
    payload: Vec<u8>,
    headers: Vec<(String, Vec<u8>)>,
    sent: SystemTime,
}

impl Record {
    fn of(message: &BorrowedMessage<'_>) -> Self {
        // rdkafka panics at a name that is not UTF-8. Without that header, the record can still go on.
        let headers = message.headers().into_iter().flat_map(|headers| {
            (0..headers.count()).filter_map(|index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?)
        });
        let millis = message.timestamp().to_millis();
        let sent = millis.and_then(|millis| UNIX_EPOCH.checked_add(Duration::from_millis(millis.try_into().ok()?)));
        Self {
            offset: message.offset(),
            position: format!("{}/{}/{}", message.topic(), message.partition(), message.offset()),
            origin: Origin {
                is_tombstone: message.payload().is_none(),
                ..Origin::new(message.topic(), sent)
            },
            key: message.key().map(<[u8]>::to_vec),
            payload: message.payload().unwrap_or_default().to_vec(),
            headers: headers
                .map(|header| (header.key.to_owned(), header.value.unwrap_or_default().to_vec()))
                .collect(),
            sent: sent.unwrap_or_else(SystemTime::now),
        }
    }

    fn size(&self) -> usize {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        size_of::<Self>() + self.key.as_ref().map_or(0, Vec::len) + self.payload.len() + headers
    }
}

/// How the budget of bytes is divided among the partitions.
///
/// A quarter is left to the client, for its queue and for the fetch that is under way. Half of the rest goes to whichever
/// partitions need it first. The other half is divided equally, so partitions that are stuck cannot starve the others.
#[derive(Clone, Copy)]
pub(super) struct Shares {
    limit: usize,
    each: usize,
    /// The bytes that all partitions hold together.
    pub(super) used: usize,
}

impl Shares {
    pub(super) fn new(limit: usize, partitions: usize, used: usize) -> Self {
        let limit = limit - 2 * client_queue_bytes(limit);
        let each = (limit / 2 / partitions.max(1)).max(1);
        Self { limit, each, used }
    }

    /// Whether a partition that holds this many bytes may take another record, of whatever size.
    pub(super) fn admit(self, held: usize) -> bool {
        self.used < self.limit && (held < self.each || self.used < self.limit / 2)
    }

    /// The same shares, as if a third more were in use.
    pub(super) fn with_margin(self) -> Self {
        let used = self.used.saturating_add(self.used / 3);
        Self { used, ..self }
    }
}
