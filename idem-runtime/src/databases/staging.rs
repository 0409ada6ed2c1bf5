//! Sends users' data ahead of the statements that use it.
//!
//! A server runs only one statement with parameters at a time. Where a change has to travel in one packet with its COMMIT, so
//! that a frozen process holds no lock, its data is therefore *staged*: an earlier statement, which waits for no lock, puts
//! it into session variables, called *slots*. The other values become constants.
use crate::backend::statement::{Statement, Value, replace_references};
use crate::backend::syntax::{Syntax, or_null};

/// Where a value is stored among the slots. Slots and bytes count from 1, as in SQL.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) slot: usize,
    pub(crate) start: usize,
    pub(crate) length: usize,
    #[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "MySQL takes bytes for a text"))]
    pub(crate) is_text: bool,
}

/// Statements that read their data from slots, and the bytes that must be stored in each slot first.
pub(crate) struct Staged {
    pub(crate) text: String,
    pub(crate) slots: Vec<Vec<u8>>,
}

/// Moves the data of the statement into at most `most_slots` slots, and reads each value with the expression that `read`
/// returns. The values are spread evenly, because a server copies a whole variable to read one value from it.
pub(crate) fn pack(sql: &Syntax, statement: &Statement, most_slots: usize, read: fn(Place) -> String) -> Staged {
    let mut slots: Vec<Vec<u8>> = Vec::new();
    let mut indexes = (0..most_slots).cycle();
    let mut store = |bytes: &[u8], is_text| {
        let index = indexes.next().unwrap_or_default();
        if index == slots.len() {
            slots.push(Vec::new());
        }
        let start = slots[index].len() + 1;
        slots[index].extend(bytes);
        read(Place {
            slot: index + 1,
            start,
            length: bytes.len(),
            is_text,
        })
    };
    let text = replace_references(&statement.text, |index| match statement.values.get(index) {
        Some(Value::Number(number)) => or_null(*number),
        Some(Value::Key(Some(key))) if statement.binds_keys => store(key.as_bytes(), true),
        Some(Value::Key(key)) => sql.literal_or_null(key.as_deref()),
        Some(Value::Text(text)) => or_null(text.as_ref().map(|text| store(text.as_bytes(), true))),
        Some(Value::Bytes(bytes)) => store(bytes, false),
        Some(Value::Guard) => "1 = 1".to_owned(),
        // Arrays are only ever bound. The server refuses the statement.
        Some(Value::Column(_)) | None => String::new(),
    });
    Staged { text, slots }
}
