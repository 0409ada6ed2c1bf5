//! The statement that writes events into the outbox.

use std::time::SystemTime;

use crate::database::portable::or_null;
use crate::database::which::Kind;

/// A valid event, as the table stores it.
#[derive(Debug)]
pub struct EventRow {
    pub(crate) id: String,
    pub(crate) topic: String,
    pub(crate) key: Option<String>,
    pub(crate) name: String,
    pub(crate) payload: Vec<u8>,
    /// A JSON object.
    pub(crate) headers: String,
    pub(crate) key_hash: i64,
    pub(crate) not_before: Option<i64>,
}

/// An event's columns, without those that say where and since when it waits.
pub(crate) const CONTENT: &str = "key_hash, id, aggregatetype, aggregateid, type, payload, headers, published_at";

impl EventRow {
    /// The size of its content.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.id, &self.topic, &self.name, &self.headers];
        texts.into_iter().chain(&self.key).map(String::len).sum::<usize>() + self.payload.len()
    }
}

/// Inserts the events in this order. `schema` qualifies the tables: it is empty, or ends with a dot.
pub(crate) fn insert(sql: Kind, schema: &str, events: &[EventRow]) -> String {
    let rows = events.iter().enumerate().map(|(index, event)| {
        let key_hash = match sql {
            Kind::MySql if index == 0 => through_gate(schema, &event.key_hash.to_string()),
            _ => event.key_hash.to_string(),
        };
        format!(
            "({key_hash}, '{}', {}, {}, {}, {}, {}, {}, {})",
            event.id,
            sql.text(&event.topic),
            sql.text_or_null(event.key.as_deref()),
            sql.text(&event.name),
            sql.bytes(&event.payload),
            sql.text(&event.headers),
            sql.now(),
            or_null(event.not_before),
        )
    });
    let rows: Vec<String> = rows.collect();
    format!(
        "INSERT INTO {schema}outbox ({CONTENT}, not_before) VALUES {}",
        rows.join(", ")
    )
}

/// On MySQL, evaluates to the value and holds a shared lock on one of two gates until the transaction ends. That is how
/// a relay sees who may still commit a low position. The gates take turns, so each is free now and then.
pub(crate) fn through_gate(schema: &str, value: &str) -> String {
    let gate = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() / 250 % 2;
    // Without the row there is no lock, but then no relay finds that gate free.
    format!("COALESCE((SELECT {value} FROM {schema}idem_outbox_gates WHERE gate = {gate} LOCK IN SHARE MODE), {value})")
}
