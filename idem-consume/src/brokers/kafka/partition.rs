//! A partition, from its assignment until it is revoked. Each assignment starts with new state, which late
//! acknowledgements from an earlier assignment cannot reach.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rdkafka::Offset;
use rdkafka::message::{BorrowedMessage, Headers as _, Message as _};
use tokio_util::sync::CancellationToken;

use super::acks::{AckHandle, Assignment, Common};
use super::connection::client_queue_bytes;
use super::offsets::Lag;
use crate::brokers::budget::Reservation;
use crate::brokers::{Incoming, Origin};

/// A partition is paused with this many bytes waiting, and resumed with half of that. A pause discards what the client
/// has prefetched, so it must not happen each time that the partition reaches its limit of uncommitted records.
const MOST_WAITING: usize = 4 << 20;

/// For this long after a pause, a partition resumes only if the memory budget has room to spare, so that it is not
/// paused again at once. After that the margin is dropped, because stuck partitions may never free more.
const MARGIN_FOR: Duration = Duration::from_secs(1);

pub(super) struct Partition {
    assignment: Arc<Assignment>,
    cancelled: CancellationToken,
    /// The records that were received, but cannot start yet because the partition has too many uncommitted records.
    waiting: VecDeque<(Record, Reservation)>,
    waiting_bytes: usize,
    paused_since: Option<Instant>,
    next: Option<i64>,
    /// The offset after the transaction markers that follow the last record. `None` once it is committed, or if there
    /// are no such markers.
    passed: Option<i64>,
    /// The sequence number of the first record that was received since the topic was last recreated or truncated. The
    /// offsets of earlier records belong to the old log, so they are never committed.
    first_of_log: u64,
    /// The records from this offset on were produced after the assignment, so no earlier owner can have started them.
    first_fresh: Option<i64>,
    /// Whether the client reached the partition's end since `pass_markers` last ran, so that markers may follow the
    /// last record.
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

    /// Queues a received record until it may start, and returns its size in bytes.
    pub(super) fn push(&mut self, message: &BorrowedMessage<'_>) -> usize {
        let record = Record::from_message(message);
        let size = record.size();
        let next = record.offset.saturating_add(1);
        let reservation = self.assignment.common.budget.reserve(&record.payload, &record.headers);

        self.next = Some(next);
        self.passed = None;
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

    /// Moves the offset to commit past trailing transaction markers, given the client's `position` at the partition's
    /// end. An offset that stayed before a marker would be out of range once the marker expires, and look like a loss.
    pub(super) fn pass_markers(&mut self, position: Offset) {
        if std::mem::take(&mut self.may_follow_markers)
            && let Offset::Offset(offset) = position
            && self.next < Some(offset)
        {
            self.next = Some(offset);
            self.passed = Some(offset);
        }
    }

    /// Call this when the topic was recreated or its log truncated. The records that were already received still run,
    /// but their offsets are never committed, since that would skip records of the new log.
    pub(super) fn forget_offsets(&mut self) {
        self.first_of_log = self.assignment.window().next_number() + self.waiting.len() as u64;
        self.passed = None;
        self.may_follow_markers = false;
        self.lag.forget_position();
    }

    /// Marks the next waiting record as started, and returns it for delivery. Returns `None` if no record waits, or the
    /// partition has reached its limit of uncommitted records.
    pub(super) fn start(&mut self) -> Option<Incoming> {
        // The window lists the records that have started and are not committed. It numbers them from 0 in each
        // assignment.
        let mut window = self.assignment.window();
        let ahead = self.assignment.common.ahead;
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
            // Kafka has no redelivery flag, so guess. The partition's previous owner can have started at most `ahead`
            // records beyond the committed offset. Flag that many, except those that were produced after we got the
            // partition.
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

    /// How many records have not reached the consumer loop. Holes count as records, unless only holes are left.
    pub(super) fn backlog(&self) -> u64 {
        self.lag.offsets().saturating_add(self.waiting.len() as u64)
    }

    /// Whether records are queued behind a slow record: one that is unfinished although later records finished at least
    /// `time` ago.
    pub(super) fn is_blocked(&self, time: Duration) -> bool {
        if self.waiting.is_empty() {
            return false;
        }
        let overtaken_since = self.assignment.window().overtaken_since;
        overtaken_since.is_some_and(|since| since.elapsed() >= time)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused_since.is_some()
    }

    /// Decides whether fetching for this partition should be paused, and records the decision. A paused partition's
    /// bytes count double, so that it does not flap between paused and resumed.
    pub(super) fn decide_pause(&mut self, shares: Shares) -> bool {
        let (margin, shares) = match self.paused_since {
            None => (1, shares),
            Some(since) if since.elapsed() < MARGIN_FOR => (2, shares.with_margin()),
            Some(_) => (2, shares),
        };
        let pauses = margin * self.waiting_bytes > MOST_WAITING || !shares.admit(margin * self.held());

        if pauses {
            self.paused_since.get_or_insert_with(Instant::now);
        } else {
            self.paused_since = None;
        }
        self.assignment.is_paused.store(pauses, Relaxed);
        pauses
    }

    pub(super) fn is_worth_a_commit(&self) -> bool {
        let done = self.assignment.window().committable();
        done.is_some_and(|(records, _)| self.assignment.is_worth_a_commit(records))
    }

    /// Returns how many records can be committed, and the offset to commit. Once all records are done, that offset also
    /// skips trailing transaction markers.
    pub(super) fn committable(&mut self) -> Option<(usize, i64)> {
        let mut window = self.assignment.window();
        window.discard_before(self.first_of_log);
        let done = window.committable();
        let records = done.map_or(0, |(records, _)| records);
        let is_all_done = self.waiting.is_empty() && records == window.len();
        match self.passed {
            Some(offset) if is_all_done => Some((records, offset)),
            _ => done,
        }
    }

    /// Removes these records from the list of uncommitted ones, after the broker confirmed the commit of `offset`. That
    /// lets more records start.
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
    fn from_message(message: &BorrowedMessage<'_>) -> Self {
        // Skip a header whose name is not UTF-8, at which rdkafka panics. The record can still be delivered without it.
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
/// A quarter is left to the client, for its queue and for the fetch that is under way. Half of the rest goes to
/// whichever partitions need it first. The other half is divided equally, so partitions that are stuck cannot starve
/// the others.
#[derive(Clone, Copy)]
pub(super) struct Shares {
    limit: usize,
    /// The bytes that each partition may hold regardless of the others.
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
