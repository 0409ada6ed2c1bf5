//! An event as a publisher gets it, and the columns from which it is read.

use std::fmt;
use std::time::SystemTime;

use crate::backend::events::EventRow;
use crate::backend::query::Row;
use crate::event::headers::{CONTENT_TYPE, CORRELATION_ID, EVENT_KEY, EVENT_NAME, Headers, MESSAGE_ID, SUBJECT};
use crate::message::time::day::Day;
use crate::message::tombstone::time_of;

/// An event from the outbox, as a [`Publisher`](crate::outbox::Publisher) gets it.
#[derive(Clone)]
pub struct Outgoing {
    id: String,
    topic: String,
    key: Option<String>,
    name: String,
    payload: Vec<u8>,
    /// `None` if someone has written anything but a JSON object of texts into the column.
    pub(super) headers: Option<Headers>,
    pub(super) published_at: i64,
    /// The time until which the outbox has held the event back.
    pub(crate) not_before: Option<i64>,
    cloud_events: Vec<(&'static str, String)>,
}

impl Outgoing {
    /// The columns of an event `o`. Only MySQL and MariaDB run the casts in the comments. Without the casts, those
    /// servers would convert the text to the connection's character set.
    pub(super) const COLUMNS: &str = "o.id, /*! CAST( */ o.aggregatetype /*! AS BINARY) */, \
        /*! CAST( */ o.aggregateid /*! AS BINARY) */, /*! CAST( */ o.type /*! AS BINARY) */, o.payload, \
        /*! CAST( */ o.headers /*! AS BINARY) */, o.published_at";

    /// The topic's column, with the same cast as in [`COLUMNS`](Self::COLUMNS). The cast also makes trailing spaces
    /// count in a comparison.
    pub(super) const TOPIC: &str = "/*! CAST( */ o.aggregatetype /*! AS BINARY) */";

    /// Reads the [`COLUMNS`](Self::COLUMNS), which start at the index `at`.
    pub(super) fn read(row: &dyn Row, at: usize) -> sqlx::Result<Self> {
        Ok(Self {
            id: row.text(at)?,
            topic: row.text(at + 1)?,
            key: row.optional_text(at + 2)?,
            name: row.text(at + 3)?,
            payload: row.optional_bytes(at + 4)?.unwrap_or_default(),
            headers: serde_json::from_str(&row.text(at + 5)?).ok(),
            published_at: row.number(at + 6)?,
            not_before: None,
            cloud_events: Vec::new(),
        })
    }

    /// Converts an event that was never stored in the outbox, such as one that is sent directly to an inbox.
    pub(crate) fn from_row(row: EventRow) -> Self {
        Self {
            id: row.id,
            topic: row.topic,
            key: row.key,
            name: row.name,
            payload: row.payload,
            headers: serde_json::from_str(&row.headers).ok(),
            published_at: 0,
            not_before: None,
            cloud_events: Vec::new(),
        }
    }

    /// When the event was published or, if it was delayed, became due. `None` if it is not from the outbox.
    pub(crate) fn time(&self) -> Option<i64> {
        let time = self.not_before.unwrap_or(0).max(self.published_at);
        (self.published_at > 0).then_some(time)
    }

    /// The event's [id](crate::outbox::EventId), which is the same however often it is sent.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The topic to which the event goes.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The event's key. Events with the same key keep their order.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The event's name, which says what happened.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The payload.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// When the event was written into the outbox, by the database's clock.
    #[must_use]
    pub fn published_at(&self) -> SystemTime {
        time_of(self.published_at)
    }

    /// All headers to send: `message-id`, `event-name`, `event-key`, `content-type`, `correlation-id`, `causation-id`,
    /// `traceparent` and `tracestate`, as far as it has them, and the user's own.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let own = [(MESSAGE_ID, self.id()), (EVENT_NAME, self.name())];
        // With CloudEvents, leave out the stored subject. It is sent as an attribute, whose prefix depends on the
        // protocol.
        let stored = self.headers.iter().flatten();
        let stored = stored.filter(|(name, _)| *name != SUBJECT || self.cloud_events.is_empty());
        own.into_iter()
            .chain(self.key().map(|key| (EVENT_KEY, key)))
            .chain(stored.map(|(name, value)| (name.as_str(), value.as_str())))
    }

    /// The header `content-type`.
    #[must_use]
    pub fn content_type(&self) -> Option<&str> {
        self.header(CONTENT_TYPE)
    }

    /// The header `correlation-id`.
    #[must_use]
    pub fn correlation_id(&self) -> Option<&str> {
        self.header(CORRELATION_ID)
    }

    /// The event's [CloudEvents 1.0](https://github.com/cloudevents/spec/blob/v1.0.2/cloudevents/spec.md) attributes,
    /// if the relay was [asked for them](crate::outbox::Relay::cloud_events). Send each as a header, after the prefix
    /// of your protocol's binding, such as `ce-`. `datacontenttype` is not among them, since most bindings map it to
    /// the protocol's own [`content_type`](Self::content_type).
    pub fn cloud_events(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.cloud_events.iter().map(|(name, value)| (*name, value.as_str()))
    }

    pub(super) fn add_cloud_events(&mut self, source: &str) {
        let required = [
            ("specversion", "1.0"),
            ("id", self.id()),
            ("source", source),
            ("type", self.name()),
        ];
        let required = required.map(|(name, value)| (name, value.to_owned()));
        let time = rfc_3339(self.published_at).map(|time| ("time", time));
        let key = self.key.clone().map(|key| ("partitionkey", key));
        let subject = self.header(SUBJECT).map(|subject| ("subject", subject.to_owned()));
        self.cloud_events = required.into_iter().chain(subject).chain(time).chain(key).collect();
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.as_ref()?.get(name).map(String::as_str)
    }
}

fn rfc_3339(milliseconds: i64) -> Option<String> {
    let seconds = milliseconds / 1000;
    let fraction = milliseconds % 1000;
    let day = Day::of_unix(seconds).ok()?;
    let hour = seconds / 3600 % 24;
    let minute = seconds / 60 % 60;
    let second = seconds % 60;
    Some(format!("{day}T{hour:02}:{minute:02}:{second:02}.{fraction:03}Z"))
}

/// Leaves out key, payload and headers, which may hold personal data.
impl fmt::Debug for Outgoing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Outgoing")
            .field("id", &self.id)
            .field("topic", &self.topic)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn times_are_written_in_utc() {
        let time = super::rfc_3339(1_709_251_199_007);
        assert_eq!(time.as_deref(), Some("2024-02-29T23:59:59.007Z"));
    }
}
