//! The statement that writes events into the outbox.

use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::Syntax;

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
pub(crate) fn insert(sql: &Syntax, schema: &str, events: &[EventRow]) -> Statement {
    let values = |event: &EventRow| {
        vec![
            Value::number(event.key_hash),
            Value::key(&*event.id),
            Value::key(&*event.topic),
            Value::key(event.key.as_deref()),
            Value::key(&*event.name),
            Value::Bytes(event.payload.clone()),
            Value::text(&*event.headers),
            Value::Number(event.not_before),
        ]
    };
    let columns = |number, row: &[String]| {
        let [key_hash, id, content @ .., not_before] = row else {
            return String::new();
        };
        // On MySQL, the INSERT also locks a row of `idem_outbox_gates`, which shows the relay that a transaction is
        // still writing events. Only the first event needs to take that lock, since it lasts until the transaction
        // ends.
        let key_hash = match number {
            0 => (sql.through_gate)(schema, key_hash),
            _ => key_hash.clone(),
        };
        format!(
            "{key_hash}, {id}{}, {}, {}, {not_before}",
            sql.as_uuid,
            content.join(", "),
            sql.now
        )
    };
    let into = format!("{schema}outbox ({CONTENT}, not_before)");
    (sql.insert)(&into, events.iter().map(values).collect(), &columns)
}
