//! The builder of an event, which validates it and turns it into a row of the outbox.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::backend::events::EventRow;
use crate::event::headers::{self, CONTENT_TYPE, CORRELATION_ID, Headers, SUBJECT, TRACEPARENT, TRACESTATE};
use crate::event::id::{EventId, key_hash};
use crate::message::invalid_event::{InvalidEvent, MAX_EVENT_BYTES};
use crate::message::key::{EncodedKey, Key};
use crate::message::tenant::Tenant;

/// An event that a handler publishes through the outbox. Pass it to [`Tx::publish`](crate::Tx::publish),
/// [`Claim::publish`](crate::delivery::Claim::publish) or [`publish`](crate::publish()), which also report what is wrong
/// with it.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// let event = idem::Event::new("orders.shipped", &["parcel-1", "parcel-2"])
///     .key(42) // Events with the same key are sent in order.
///     .topic("orders")
///     .header("tenant", "acme");
///
/// // In a handler, write `tx.publish(event)?` instead.
/// let mut transaction = idem::begin(pool).await?;
/// idem::publish(&mut transaction, event).await?;
/// transaction.commit().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// The builder's methods never fail. An invalid event, such as one with an empty name or a reserved header, keeps its
/// first error, and publishing it fails with [`Error::InvalidEvent`](crate::Error::InvalidEvent) before anything is
/// written.
///
/// # Headers
///
/// An event is sent with `message-id` (its id), `event-name`, `content-type`, [`event-key`](Self::key),
/// [`correlation-id`](Self::correlation), [`traceparent`](Self::traceparent) and [`tracestate`](Self::tracestate). Its
/// `causation-id` is the handled message's `message-id`, or else the handler's key.
///
/// An event inherits values from the handled message if its handler is called by a service, or with `message.source()`
/// or `received.on(&pool)`. With `each`, that works only in a service.
#[derive(Clone)]
#[must_use = "an event does nothing until it is published"]
pub struct Event(pub(crate) Result<Draft, InvalidEvent>);

/// The fields of an [`Event`] that is valid so far.
#[derive(Clone)]
pub(crate) struct Draft {
    pub(crate) name: String,
    topic: Option<String>,
    pub(crate) key: Option<String>,
    payload: Vec<u8>,
    pub(crate) headers: Headers,
    not_before: Option<SystemTime>,
    id_from: Option<EncodedKey>,
    pub(crate) caused_by: Option<EncodedKey>,
}

#[allow(
    clippy::needless_pass_by_value,
    reason = "a reference to a key will do as well, and a value reads better"
)]
impl Event {
    /// An event whose payload is this value as JSON. Its name says what happened, and is part of its [id](EventId).
    ///
    /// JSON has no NaN and no infinity, so such a float is written as `null`.
    pub fn new<T: Serialize + ?Sized>(name: impl Into<String>, payload: &T) -> Self {
        match serde_json::to_vec(payload) {
            Ok(json) => Self::bytes(name, "application/json", json),
            Err(error) => Self(Err(InvalidEvent::Payload(error.to_string()))),
        }
    }

    /// An event in any other format, such as `application/protobuf`.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// let event = idem::Event::bytes("invoice.printed", "application/pdf", b"%PDF-1.7".to_vec());
    /// ```
    pub fn bytes(name: impl Into<String>, content_type: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        let draft = label("name", name.into()).map(|name| Draft {
            name,
            topic: None,
            key: None,
            payload: payload.into(),
            headers: Headers::new(),
            not_before: None,
            id_from: None,
            caused_by: None,
        });
        Self(draft).with_header(CONTENT_TYPE.to_owned(), content_type.into())
    }

    /// Sets the ordering key, of at most 255 bytes. Events with the same key are sent in order, regardless of their topics.
    ///
    /// Default: the key of the event that is being handled, if it came from an outbox and was passed along with
    /// [`Received::on`](crate::Received::on). Events without a key are sent in any order.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// # let customer = 7;
    /// let paid = idem::Event::new("invoice.paid", &500).key(customer);
    /// let ended = idem::Event::new("subscription.ended", &()).key(customer);
    /// ```
    pub fn key(self, key: impl Key) -> Self {
        let key = encode("key", &key).and_then(|key| label("key", key.as_str().to_owned()));
        self.set(key, |draft, key| draft.key = Some(key))
    }

    /// Where the event goes: a topic, subject, routing key, queue or stream, as the publisher says. Default: its name.
    pub fn topic(self, topic: impl Into<String>) -> Self {
        self.set(label("topic", topic.into()), |draft, topic| draft.topic = Some(topic))
    }

    /// Sets a header. Those that the library sets are [refused](InvalidEvent::Reserved).
    pub fn header(self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = name.into();
        let checked = self.set(headers::check_name(&name), |_, ()| {});
        checked.with_header(name, value.into())
    }

    /// Sets `correlation-id`. Default: that of the message that is being handled, and otherwise that message's id.
    /// Outside a delivery, the event's own id.
    pub fn correlation(self, id: impl Into<String>) -> Self {
        self.with_header(CORRELATION_ID.to_owned(), id.into())
    }

    /// Sets the [trace context](https://www.w3.org/TR/trace-context/). Default: that of the message that is being
    /// handled, or the current span under `idem-consume`'s feature `opentelemetry`.
    pub fn traceparent(self, traceparent: impl Into<String>) -> Self {
        self.with_header(TRACEPARENT.to_owned(), traceparent.into())
    }

    /// Sets `tracestate`, which is only sent beside a `traceparent`. An empty one changes nothing. Default: that of the
    /// message that is being handled, unless the event's `traceparent` belongs to another trace.
    ///
    /// An inherited header may have its name in another case. Several inherited `tracestate` headers are joined, and
    /// shortened by whole entries to 32 entries and 1,024 bytes.
    pub fn tracestate(self, tracestate: impl Into<String>) -> Self {
        let tracestate = tracestate.into();
        if tracestate.is_empty() {
            return self;
        }
        self.with_header(TRACESTATE.to_owned(), tracestate)
    }

    /// Sets the attribute `subject` of [CloudEvents](crate::outbox::Relay::cloud_events): what the event is about, such
    /// as an order's number. A relay without CloudEvents sends it as the header `ce-subject`. For the subject of NATS,
    /// see [`topic`](Self::topic).
    pub fn subject(self, subject: impl Into<String>) -> Self {
        self.with_header(SUBJECT.to_owned(), subject.into())
    }

    /// Holds the event back until this time, by the database's clock. Meanwhile, it does not block its key. In an inbox,
    /// it joins the end of its key when it is due.
    pub fn not_before(self, time: SystemTime) -> Self {
        self.set(Ok(time), |draft, time| draft.not_before = Some(time))
    }

    /// Holds the event back for this time, or at most a hundred years. It is short for [`not_before`](Self::not_before) with
    /// this process's clock plus that time.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// # use std::time::Duration;
    /// // The order's payment has the same key, so it runs first if it comes in time.
    /// let deadline = idem::Event::new("order.expired", &"o-17").key("o-17").delay(Duration::from_hours(72));
    /// ```
    pub fn delay(self, time: Duration) -> Self {
        self.not_before(SystemTime::now() + time.min(Duration::from_hours(24 * 365 * 100)))
    }

    /// Whether the event is valid, and would be sent to this topic.
    #[doc(hidden)]
    #[must_use]
    pub fn has_topic(&self, topic: &str) -> bool {
        self.0
            .as_ref()
            .is_ok_and(|draft| draft.topic.as_ref().unwrap_or(&draft.name) == topic)
    }

    /// Derives the event's id from this key, its name and the [`Tenant`](crate::Tenant), and from nothing else. Use it
    /// outside a delivery, where the id is otherwise a fresh UUID of version 7: if a request is repeated, receivers
    /// then recognise its event.
    ///
    /// Events with the same name and key get the same id, and receivers skip all but the first. So the key has to
    /// identify both the code that publishes and the event. A message's key alone is not enough, because other
    /// handlers get that message too, and one handler may publish several events for it.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// # let request_id = "r-1";
    /// for line in [1, 2, 3] {
    ///     let event = idem::Event::new("line.billed", &line).id_from(("billing", request_id, line));
    /// }
    /// ```
    pub fn id_from(self, key: impl Key) -> Self {
        self.set(encode("id_from", &key), |draft, key| draft.id_from = Some(key))
    }

    /// In a batch, names the message that the event belongs to, by the same key as the handler's. Each event of a batch
    /// needs it. Elsewhere it has no effect.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// # let clicks = [("c-1", 7)];
    /// // In a handler with `each = "(id, page) in clicks", key = "id"`:
    /// let events = clicks.iter().map(|(id, page)| idem::Event::new("page.viewed", page).caused_by(id));
    /// ```
    pub fn caused_by(self, key: impl Key) -> Self {
        self.set(encode("caused_by", &key), |draft, key| draft.caused_by = Some(key))
    }

    fn with_header(self, name: String, value: String) -> Self {
        if !headers::is_value(&value) {
            return Self(self.0.and(Err(InvalidEvent::Header(name))));
        }
        self.set(Ok(value), |draft, value| drop(draft.headers.insert(name, value)))
    }

    /// Stores the value if it is valid. An invalid event keeps its first error.
    fn set<T>(self, value: Result<T, InvalidEvent>, store: impl FnOnce(&mut Draft, T)) -> Self {
        Self(self.0.and_then(|mut draft| {
            store(&mut draft, value?);
            Ok(draft)
        }))
    }
}

impl Draft {
    /// Derives the id from the key given to [`Event::id_from`], or returns `None` if none was given.
    pub(crate) fn id(&self, tenant: Option<&Tenant>) -> Option<EventId> {
        Some(EventId::for_key(tenant, self.id_from.as_ref()?.as_str(), &self.name))
    }

    /// Turns the event into its row in the outbox, under this id. Fails if the row is too large.
    pub(crate) fn into_row(mut self, id: &impl ToString) -> Result<EventRow, InvalidEvent> {
        let id = id.to_string();

        // An event without a correlation id starts a new chain. A `tracestate` means nothing without a `traceparent`.
        self.or_header(CORRELATION_ID, Some(&id));
        if !self.headers.contains_key(TRACEPARENT) {
            self.headers.remove(TRACESTATE);
        }

        // Round up, so that a delayed event is never sent early.
        let milliseconds = |time: SystemTime| {
            let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            i64::try_from(since.as_nanos().div_ceil(1_000_000)).unwrap_or(i64::MAX)
        };

        let row = EventRow {
            // An event without a key is ordered with no other, so its id stands in for the key.
            key_hash: key_hash(self.key.as_deref().unwrap_or(&id)),
            id,
            topic: self.topic.unwrap_or_else(|| self.name.clone()),
            key: self.key,
            name: self.name,
            payload: self.payload,
            headers: serde_json::to_string(&self.headers).map_err(|error| InvalidEvent::Payload(error.to_string()))?,
            not_before: self.not_before.map(milliseconds),
        };

        match row.bytes() {
            ..=MAX_EVENT_BYTES => Ok(row),
            bytes => Err(InvalidEvent::TooLarge(bytes)),
        }
    }

    /// Sets a header, unless it is already set or `value` is `None`.
    pub(crate) fn or_header(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.headers.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }
}

/// Validates a name, topic or key. 255 bytes are the limit of a short string in AMQP.
pub(crate) fn label(part: &'static str, text: String) -> Result<String, InvalidEvent> {
    let fault = if text.is_empty() {
        "is empty"
    } else if text.len() > 255 {
        "is too long"
    } else if text.contains(char::is_control) {
        "contains a control character"
    } else {
        return Ok(text);
    };
    Err(InvalidEvent::Label { part, fault })
}

fn encode(method: &'static str, key: &impl Key) -> Result<EncodedKey, InvalidEvent> {
    EncodedKey::new(key).map_err(|source| InvalidEvent::Key { method, source })
}

/// Leaves out key, payload and headers, which may hold personal data.
impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.0.as_ref().map(|draft| &draft.name);
        f.debug_struct("Event").field("name", &name).finish_non_exhaustive()
    }
}
