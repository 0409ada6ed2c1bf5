//! The rows of the inbox, as they are written and as they are taken.

use std::time::{Duration, SystemTime};

use crate::backend::query::Row;
use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::{Syntax, milliseconds};
use crate::error::letter::MAX_LETTER_BYTES;
use crate::event::draft::{Event, label};
use crate::event::id::key_hash;
use crate::features::inbox::entry::State;
use crate::features::inbox::lists::{Kind, UNORDERED, lane};
use crate::features::inbox::wait::{LONGEST, Wait};
use crate::features::outbox::Outgoing;
use crate::message::invalid_event::InvalidEvent;
use crate::message::key::MAX_KEY_BYTES;
use crate::message::pattern::split_sender;
use crate::message::tombstone::time_of;
use crate::protocol::letter::progress::{Headers, decode_headers, encode_headers};
use crate::util::decode::{EVENT_KEY, exact_header};

/// The number of the last [migration](super::migrations), which each row has in its column `version`.
pub(super) const VERSION: u32 = 2;

/// The header that tells a job from an event and a webhook.
pub const JOB: &str = "idem-job";

/// The header that says when a delayed message was sent, in milliseconds since 1970. Its row's `sent_at` is when it becomes due.
pub(crate) const SENT_AT: &str = "idem-sent-at";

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
    ordering_key: Option<String>,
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
    /// An event that is relayed now.
    Relayed,
    /// A delayed message with this time, which may have passed.
    At(i64),
    /// A message that is stored for one handler to process later: why and how long it waits, and when it was sent.
    After(Wait, SystemTime),
}

impl NewRow {
    /// The most bytes in a row that every database takes. Only webhooks and their copies may be larger.
    pub const MAX_BYTES: usize = MAX_LETTER_BYTES - (128 << 10);

    const COLUMNS: &str = "version, queue, handler, message_id, topic, ordering_key, lane, kind, list, is_started, leased_by, \
        state, attempt, is_redelivered, error, sent_at, waits_from, due_at, not_before, size, headers, payload";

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
        if let Some(time) = not_before {
            message.timing = Timing::At(time);
        }
        Ok(message)
    }

    /// A message for an event from the outbox.
    #[must_use]
    pub fn of_event(queue: &str, event: &Outgoing) -> Self {
        let sent = event.not_before.map(|_| milliseconds(event.published_at()).to_string());
        // The relay sends a delayed event once it is due. With a key, it has to wait like any other timer.
        let is_timer = event.not_before.is_some() && event.key().is_some();
        Self {
            timing: if is_timer { Timing::At(0) } else { Timing::Relayed },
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
            ordering_key: event.key().map(str::to_owned),
            lane: event.key().map(|key| lane(queue, "", key.as_bytes())),
            headers: encode_headers(&headers),
            payload: event.payload().to_vec(),
            timing: Timing::Now,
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
            ordering_key: None,
            lane,
            headers: encode_headers(headers),
            payload: payload.to_vec(),
            timing: Timing::After(wait, sent),
            owner: 0,
            has_waited: false,
            published_at: None,
        }
    }

    /// Records a copy's ordering key as text. Only a key that no timer can have is changed by that.
    #[must_use]
    pub fn with_key(self, key: Option<&[u8]>) -> Self {
        let ordering_key = key.map(|key| shown(&String::from_utf8_lossy(key), MAX_KEY_BYTES));
        Self { ordering_key, ..self }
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

    /// The time that its sender has given it, which may have passed.
    pub(super) fn not_before(&self) -> Option<SystemTime> {
        match self.timing {
            Timing::At(time) => Some(time_of(time)),
            Timing::Now | Timing::Relayed | Timing::After(..) => None,
        }
    }

    fn kind(&self) -> Kind {
        match self.timing {
            Timing::Now => Kind::Message,
            Timing::Relayed => Kind::Event,
            Timing::At(_) => Kind::Delayed,
            Timing::After(..) => Kind::Copy,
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
        // The server sets up each expression again for each execution, so the usual messages get a shorter statement.
        let are_messages = rows.iter().all(|row| row.kind() == Kind::Message);
        let are_due = rows.iter().all(|row| matches!(row.kind(), Kind::Message | Kind::Event));
        let rows = rows.into_iter().map(|row| {
            let timing = if are_messages {
                Vec::new()
            } else if are_due {
                vec![Value::key(row.kind().name()), Value::Number(row.published_at)]
            } else {
                row.timing_values()
            };
            row.into_values(queue, timing)
        });
        let into = format!("idem_inbox ({})", Self::COLUMNS);
        (sql.insert)(&into, rows.collect(), &|_, values| columns(sql, values))
    }

    fn into_values(self, queue: &str, timing: Vec<Value>) -> Vec<Value> {
        let mut values = vec![
            Value::key(queue),
            Value::key(&*self.id),
            Value::key(&*self.topic),
            Value::text(self.ordering_key.as_deref()),
            Value::Number(self.lane),
            Value::number(self.bytes()),
            Value::Bytes(self.headers),
            Value::Bytes(self.payload),
        ];
        values.extend(timing);
        values
    }

    /// Returns the values that say for whom the row waits, why, and until when.
    fn timing_values(&self) -> Vec<Value> {
        let (state, at, wait, sent) = match &self.timing {
            Timing::Now | Timing::Relayed => (State::Ready.name(), None, None, None),
            Timing::At(time) => (State::Delayed.name(), Some(*time), None, None),
            Timing::After(wait, sent) => {
                let sent = milliseconds(*sent).min(LONGEST.as_millis() * 2);
                (wait.stored_state(), None, Some(wait), i64::try_from(sent).ok())
            }
        };
        let kind = self.kind().name();
        let holds_key = wait.is_none_or(|wait| wait.holds_key);
        let error = wait.and_then(Wait::short_error);
        vec![
            Value::key(&*self.handler),
            Value::key(kind),
            Value::key(if holds_key { kind } else { UNORDERED }),
            Value::number(self.owner),
            Value::key(state),
            Value::number(wait.map_or(1, |wait| wait.attempt)),
            Value::number(error.is_some() || self.owner != 0),
            Value::text(error),
            Value::Number(at),
            Value::Number(sent),
            // If the message has already waited in an inbox, its wait counts from when it was sent.
            Value::Number(sent.filter(|_| self.has_waited).or(self.published_at)),
            Value::number(wait.map_or(0, |wait| wait.after.min(LONGEST).as_millis())),
        ]
    }
}

/// Returns the SQL for [`NewRow::COLUMNS`], from the references to a row's values.
fn columns(sql: &Syntax, values: &[String]) -> String {
    let [queue, id, topic, key, lane, size, headers, payload, timing @ ..] = values else {
        return String::new();
    };
    let now = sql.now;
    // MySQL parses and sets up each row's expressions, so read the clock only once in each.
    let sent_at = if sql.reads_earlier_columns { "sent_at" } else { now };
    let due_now = |kind: &str, waits_from: &str| {
        format!(
            "{VERSION}, {queue}, '', {id}, {topic}, {key}, {lane}, {kind}, {kind}, 0, 0, 'ready', 1, 0, NULL, \
             {now}, {waits_from}, {sent_at}, NULL, {size}, {headers}, {payload}"
        )
    };
    match timing {
        [kind, since] => due_now(
            kind,
            &format!("CASE WHEN {since} < {sent_at} THEN {since} ELSE {sent_at} END"),
        ),
        [
            handler,
            kind,
            list,
            owner,
            state,
            attempt,
            is_redelivered,
            error,
            at,
            sent,
            since,
            after,
        ] => {
            // A time in the past means now.
            let start = format!("CASE WHEN {now} < {at} THEN {at} ELSE {now} END");
            let waits_from = format!("CASE WHEN {since} < {now} THEN {since} ELSE {start} END");
            let not_before = if sql.reads_earlier_columns {
                "waits_from"
            } else {
                &waits_from
            };
            format!(
                "{VERSION}, {queue}, {handler}, {id}, {topic}, {key}, {lane}, {kind}, {list}, 0, {owner}, {state}, {attempt}, \
                 {is_redelivered}, {error}, coalesce({sent}, {start}), {waits_from}, {start} + {after}, \
                 CASE WHEN {at} IS NOT NULL THEN {not_before} END, {size}, {headers}, {payload}"
            )
        }
        _ => due_now("'message'", sent_at),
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
    /// Whether it is a delayed message with an ordering key.
    pub is_timer: bool,
    /// The ordering key, as text.
    pub(super) ordering_key: Option<String>,
    /// When it was stored or, if it was delayed, became due, in milliseconds on the database's clock.
    pub waits_from: i64,
    /// When the message was sent or, if it was delayed, when it became due.
    pub sent: SystemTime,
    /// The headers.
    pub headers: Headers,
    /// The payload.
    pub payload: Vec<u8>,
}

impl Taken {
    /// The columns that [`read`](Self::read) expects before the payload.
    pub(super) const COLUMNS: &str =
        "id, handler, message_id, topic, attempt, is_redelivered, sent_at, headers, kind, ordering_key, waits_from";

    /// The number of those columns, with the payload.
    pub(super) const WIDTH: usize = 12;

    /// The message's ordering key.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        exact_header(&self.headers, EVENT_KEY)
    }

    pub(super) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let ordering_key = row.optional_text(9)?;
        Ok(Self {
            position: row.number(0)?,
            handler: row.text(1)?,
            id: row.text(2)?,
            topic: row.text(3)?,
            attempt: row.count(4)?,
            is_redelivered: row.number(5)? != 0,
            is_timer: row.text(8)? == Kind::Delayed.name() && ordering_key.is_some(),
            ordering_key,
            waits_from: row.number(10)?,
            sent: time_of(row.number(6)?),
            headers: decode_headers(&row.optional_bytes(7)?.unwrap_or_default()).0,
            payload: row.optional_bytes(11)?.unwrap_or_default(),
        })
    }
}
