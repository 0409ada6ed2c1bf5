//! The rows of the inbox, as they are written and as they are taken.

use std::time::{Duration, SystemTime};

use crate::backend::query::Row;
use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::{Syntax, milliseconds};
use crate::error::letter::MAX_LETTER_BYTES;
use crate::event::draft::{Event, label};
use crate::event::id::key_hash;
use crate::features::inbox::entry::State;
use crate::features::inbox::rank::FRESH;
use crate::features::inbox::wait::{LONGEST, Wait};
use crate::features::outbox::Outgoing;
use crate::message::invalid_event::InvalidEvent;
use crate::message::key::MAX_KEY_BYTES;
use crate::message::pattern::split_sender;
use crate::message::tombstone::time_of;
use crate::protocol::letter::progress::{Headers, decode_headers, encode_headers};
use crate::util::decode::{EVENT_KEY, exact_header};

/// The layout of the rows that this release writes and takes.
pub(super) const VERSION: u32 = 1;

/// The header that tells a job from an event and a webhook.
pub const JOB: &str = "idem-job";

/// The header that says when a delayed message was sent, in milliseconds since 1970. Its row's `sent_at` is when it becomes due.
pub(crate) const SENT_AT: &str = "idem-sent-at";

/// Returns a row's lane: the hash that rows share if they have to run one after the other. If two keys collide, they
/// merely wait for each other.
#[must_use]
pub fn lane(queue: &str, handler: &str, key: &[u8]) -> i64 {
    key_hash(&format!("{queue}\0{handler}\0{}", key.escape_ascii()))
}

/// Returns the hash under which `idem_finished` has the messages with this ordering key.
pub(crate) fn hash_of_key(key: &[u8]) -> i64 {
    key_hash(&key.escape_ascii().to_string())
}

/// Cuts a text that is only for operators to its column's size. NULs are replaced first, because each replacement takes three
/// bytes.
pub(crate) fn shown(text: &str, bytes: usize) -> String {
    let text = text.replace('\0', "\u{fffd}");
    text[..text.floor_char_boundary(bytes)].to_owned()
}

/// A row that is ready to be inserted.
#[derive(Debug, Clone)]
pub struct NewRow {
    handler: String,
    pub(super) id: String,
    pub(super) topic: String,
    pub(super) lane: Option<i64>,
    headers: Vec<u8>,
    pub(super) payload: Vec<u8>,
    timing: Timing,
    /// The subscription that holds the row from the start, or 0.
    owner: i64,
    /// Whether the message has already waited in an inbox. If so, this row's waiting time counts from when the message
    /// was sent.
    has_waited: bool,
    /// For an event with a key, when it was published or became due in the outbox. That decides whether it precedes a timer.
    published_at: Option<i64>,
}

#[derive(Debug, Clone)]
enum Timing {
    Now,
    At(i64),
    /// A delayed message that is due, and so joins its key's lane at once.
    DueTimer,
    /// A message that is stored for one handler to process later: why and how long it waits, and when it was sent.
    After(Wait, SystemTime),
}

impl NewRow {
    /// The most bytes in a row that every database takes. Only webhooks and their copies may be larger.
    pub const MAX_BYTES: usize = MAX_LETTER_BYTES - (128 << 10);

    const COLUMNS: &str = "version, queue, handler, message_id, topic, lane, is_fresh, owner, state, \
        attempt, is_redelivered, error, sent_at, waits_from, due_at, size, headers, payload";

    /// A message with the producer's id.
    ///
    /// # Errors
    ///
    /// If the id or the event is invalid.
    pub fn message(queue: &str, id: &str, event: Event) -> Result<Self, InvalidEvent> {
        Self::with_id(queue, id, event, None)
    }

    /// Like [`message`](Self::message), for a message that the program sends to itself. It gets the header [`JOB`].
    ///
    /// # Errors
    ///
    /// If the id or the event is invalid.
    pub fn job(queue: &str, id: &str, event: Event) -> Result<Self, InvalidEvent> {
        Self::with_id(queue, id, event, Some((JOB, "true")))
    }

    /// For a message that an operator or a test sends. It is a [`job`](Self::job), unless its type names a webhook's sender.
    ///
    /// # Errors
    ///
    /// If the id or the event is invalid.
    pub fn by_hand(queue: &str, id: &str, event: Event) -> Result<Self, InvalidEvent> {
        let message = Self::message(queue, id, event.clone())?;
        match split_sender(&message.topic) {
            ("", _) => Self::job(queue, id, event),
            _ => Ok(message),
        }
    }

    fn with_id(queue: &str, id: &str, event: Event, mark: Option<(&str, &str)>) -> Result<Self, InvalidEvent> {
        label("inbox", queue.to_owned())?;
        let row = event.0?.into_row(&label("id", id.to_owned())?)?;
        let not_before = row.not_before;
        let sent = not_before.map(|_| milliseconds(SystemTime::now()).to_string());
        let sent = sent.as_deref().map(|time| (SENT_AT, time));
        let mut message = Self::marked(queue, &Outgoing::from_row(row), &[mark, sent]);
        match not_before {
            Some(time) if message.lane.is_some() && time_of(time) <= SystemTime::now() => {
                message.timing = Timing::DueTimer;
            }
            Some(time) => {
                message.timing = Timing::At(time);
                message.lane = None;
            }
            None => {}
        }
        Ok(message)
    }

    /// A message for an event from the outbox.
    #[must_use]
    pub fn of_event(queue: &str, event: &Outgoing) -> Self {
        let sent = event.not_before.map(|_| milliseconds(event.published_at()).to_string());
        Self {
            published_at: event.key().and(event.time()),
            ..Self::marked(queue, event, &[sent.as_deref().map(|time| (SENT_AT, time))])
        }
    }

    fn marked(queue: &str, event: &Outgoing, marks: &[Option<(&str, &str)>]) -> Self {
        let headers: Headers = event
            .headers()
            .chain(marks.iter().flatten().copied())
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Self {
            handler: String::new(),
            id: event.id().to_owned(),
            topic: event.topic().to_owned(),
            lane: event.key().map(|key| lane(queue, "", key.as_bytes())),
            headers: encode_headers(&headers),
            payload: event.payload().to_vec(),
            timing: if event.not_before.is_some() && event.key().is_some() {
                Timing::DueTimer
            } else {
                Timing::Now
            },
            owner: 0,
            has_waited: false,
            published_at: None,
        }
    }

    /// Creates a row with a *copy* of a message, which only this handler still has to process. The id and the topic are
    /// only for operators: a delivery reads them from the headers.
    #[must_use]
    pub fn copy(handler: &str, [id, topic]: [&str; 2], message: Content<'_>, lane: Option<i64>, wait: Wait) -> Self {
        let (payload, headers, sent) = message;
        Self {
            handler: handler.to_owned(),
            id: shown(id, MAX_KEY_BYTES),
            topic: shown(topic, 255),
            lane: if wait.holds_key { lane } else { None },
            headers: encode_headers(headers),
            payload: payload.to_vec(),
            timing: Timing::After(wait, sent),
            owner: 0,
            has_waited: false,
            published_at: None,
        }
    }

    /// Says whether the copied message came from an inbox. If so, this row's waiting time counts from when the message
    /// was sent, so that the pruner goes on keeping the claims of which the message may be a duplicate.
    #[must_use]
    pub fn has_waited(self, has_waited: bool) -> Self {
        Self { has_waited, ..self }
    }

    /// Leases a copy to this owner, whose handler has already been called.
    pub(super) fn lease(&mut self, owner: i64, lease: Duration) {
        if let Timing::After(wait, _) = &mut self.timing {
            wait.after = lease;
            self.owner = owner;
        }
    }

    /// Whether this is a message, and not a copy, that is due at once.
    pub(super) fn is_due_message(&self) -> bool {
        self.handler.is_empty() && self.not_before().is_none_or(|time| time <= SystemTime::now())
    }

    /// Whether its sender has given it a time, which may have passed.
    pub(super) fn is_delayed(&self) -> bool {
        matches!(self.timing, Timing::At(_) | Timing::DueTimer)
    }

    pub(super) fn not_before(&self) -> Option<SystemTime> {
        match self.timing {
            Timing::At(time) => Some(time_of(time)),
            Timing::Now | Timing::DueTimer | Timing::After(..) => None,
        }
    }

    /// Replaces the payload. Compare a large row with `Queue::largest_message`.
    #[must_use]
    pub fn with_payload(self, payload: Vec<u8>) -> Self {
        Self { payload, ..self }
    }

    /// The payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The [lane] in which the row keeps its place, if any.
    #[must_use]
    pub fn lane(&self) -> Option<i64> {
        self.lane
    }

    /// The size of the payload and the headers.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.payload.len() + self.headers.len()
    }

    /// Returns the INSERT of these rows.
    pub(crate) fn insert(sql: &Syntax, queue: &str, rows: Vec<Self>) -> Statement {
        let into = format!("idem_inbox ({})", Self::COLUMNS);
        let now = sql.now;
        let ready = State::Ready.name();
        // MySQL parses and sets up each row's expressions, so read the clock only once in each.
        let sent_at = if sql.reads_earlier_columns { "sent_at" } else { now };

        // The server sets up each expression again for each execution, so the usual messages get a shorter statement.
        let are_due = rows.iter().all(|row| matches!(row.timing, Timing::Now));
        let has_events = rows.iter().any(|row| row.published_at.is_some());
        let columns = |_, row: &[String]| {
            let [queue, id, topic, lane, size, headers, payload, wait @ ..] = row else {
                return String::new();
            };
            let [
                handler,
                owner,
                state,
                attempt,
                is_redelivered,
                error,
                at,
                sent,
                since,
                after,
            ] = wait
            else {
                let waits_from = match wait {
                    [since] => &format!("CASE WHEN {since} < {sent_at} THEN {since} ELSE {sent_at} END"),
                    _ => sent_at,
                };
                return format!(
                    "{VERSION}, {queue}, '', {id}, {topic}, {lane}, {FRESH}, 0, '{ready}', 1, 0, NULL, {now}, {waits_from}, \
                     {sent_at}, {size}, {headers}, {payload}"
                );
            };
            // A time in the past means now.
            let start = format!("CASE WHEN {now} < {at} THEN {at} ELSE {now} END");
            format!(
                "{VERSION}, {queue}, {handler}, {id}, {topic}, {lane}, {FRESH}, {owner}, {state}, {attempt}, {is_redelivered}, \
                 {error}, coalesce({sent}, {start}), CASE WHEN {since} < {now} THEN {since} ELSE {start} END, \
                 {start} + {after}, {size}, {headers}, {payload}"
            )
        };
        let rows = rows.into_iter().map(|row| {
            let wait = match (are_due, has_events) {
                (true, false) => Vec::new(),
                (true, true) => vec![Value::Number(row.published_at)],
                (false, _) => row.wait_values(),
            };
            row.into_values(queue, wait)
        });
        (sql.insert)(&into, rows.collect(), &columns)
    }

    fn into_values(self, queue: &str, wait: Vec<Value>) -> Vec<Value> {
        let mut values = vec![
            Value::key(queue),
            Value::key(&*self.id),
            Value::key(&*self.topic),
            Value::Number(self.lane),
            Value::number(self.bytes()),
            Value::Bytes(self.headers),
            Value::Bytes(self.payload),
        ];
        values.extend(wait);
        values
    }

    /// Returns the values that say for whom the row waits, why, and until when.
    fn wait_values(&self) -> Vec<Value> {
        let (state, at, wait, sent) = match &self.timing {
            Timing::Now => (State::Ready.name(), 0, None, None),
            Timing::DueTimer => (State::Behind.name(), 0, None, None),
            Timing::At(time) => (State::Delayed.name(), *time, None, None),
            Timing::After(wait, sent) => {
                let sent = milliseconds(*sent).min(LONGEST.as_millis() * 2);
                (wait.stored_state(), 0, Some(wait), i64::try_from(sent).ok())
            }
        };
        let error = wait.and_then(Wait::short_error);
        vec![
            Value::key(&*self.handler),
            Value::number(self.owner),
            Value::key(state),
            Value::number(wait.map_or(1, |wait| wait.attempt)),
            Value::number(error.is_some() || self.owner != 0),
            Value::text(error),
            Value::number(at),
            Value::Number(sent),
            // If the message has already waited in an inbox, its wait counts from when it was sent.
            Value::Number(sent.filter(|_| self.has_waited).or(self.published_at)),
            Value::number(wait.map_or(0, |wait| wait.after.min(LONGEST).as_millis())),
        ]
    }
}

/// A message's payload, its headers, and when it was sent.
type Content<'a> = (&'a [u8], &'a [(String, Vec<u8>)], SystemTime);

/// A row that a subscription has leased.
#[derive(Debug, Clone)]
pub struct Taken {
    /// The row's id.
    pub position: i64,
    /// The only handler that the row is for. Empty for a message that goes to all its handlers.
    pub handler: String,
    /// The message's id.
    pub id: String,
    /// The message's topic.
    pub topic: String,
    /// One more than the message's known failures.
    pub attempt: u32,
    /// Whether a handler may have been called for it before.
    pub is_redelivered: bool,
    /// Whether it is a delayed message that has its place in its key's order.
    pub is_timer: bool,
    /// When the message was sent or, if it was delayed, when it became due.
    pub sent: SystemTime,
    /// The headers.
    pub headers: Headers,
    /// The payload.
    pub payload: Vec<u8>,
}

impl Taken {
    /// The columns that [`read`](Self::read) expects before the payload.
    pub(super) const COLUMNS: &str = "id, handler, message_id, topic, attempt, is_redelivered, sent_at, headers, state";

    /// The message's ordering key.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        exact_header(&self.headers, EVENT_KEY)
    }

    pub(super) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            position: row.number(0)?,
            handler: row.text(1)?,
            id: row.text(2)?,
            topic: row.text(3)?,
            attempt: row.count(4)?,
            is_redelivered: row.number(5)? != 0,
            is_timer: row.text(8)? == State::Behind.name() && row.text(1)?.is_empty(),
            sent: time_of(row.number(6)?),
            headers: decode_headers(&row.optional_bytes(7)?.unwrap_or_default()).0,
            payload: row.optional_bytes(9)?.unwrap_or_default(),
        })
    }
}
