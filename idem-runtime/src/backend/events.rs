//! The statement that writes events into the outbox.

use crate::backend::data;
use crate::backend::syntax::{Syntax, or_null};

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

/// The columns of an event that do not depend on its place in the outbox: all but `position` and `not_before`.
pub(crate) const CONTENT: &str = "key_hash, id, aggregatetype, aggregateid, type, payload, headers, published_at";

impl EventRow {
    /// The size of the event's content.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.id, &self.topic, &self.name, &self.headers];
        texts.into_iter().chain(&self.key).map(String::len).sum::<usize>() + self.payload.len()
    }
}

/// Returns the statement that inserts the events in this order. `schema` qualifies the tables: it is empty, or ends
/// with a dot.
pub(crate) fn insert(sql: &Syntax, schema: &str, events: &[EventRow]) -> String {
    let rows = events.iter().enumerate().map(|(index, event)| {
        // On MySQL, the INSERT also locks a row of `idem_outbox_gates`, which shows the relay that a transaction is
        // still writing events. Only the first event needs to take that lock, since it lasts until the transaction
        // ends.
        let key_hash = match index {
            0 => (sql.through_gate)(schema, &event.key_hash.to_string()),
            _ => event.key_hash.to_string(),
        };
        format!(
            "({key_hash}, '{}', {}, {}, {}, {}, {}, {}, {})",
            event.id,
            sql.text(&event.topic),
            sql.text_or_null(event.key.as_deref()),
            sql.text(&event.name),
            data::bytes(&event.payload),
            data::text(&event.headers),
            sql.now,
            or_null(event.not_before),
        )
    });
    let rows: Vec<String> = rows.collect();
    format!(
        "INSERT INTO {schema}outbox ({CONTENT}, not_before) VALUES {}",
        rows.join(", ")
    )
}
