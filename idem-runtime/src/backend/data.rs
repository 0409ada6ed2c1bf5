//! Keeps users' data out of the text of statements, which sqlx and the servers log.
//!
//! Write each payload, header, result, request and error text with [`bytes`] or [`text`]. They put the value between two
//! NULs, which no other part of a statement has. Before a database sends the statement, it takes the values out, and
//! sends them as bound parameters. Keys, ids, names and fingerprints are constants, and stay in the text.
//!
//! A server runs only one statement with parameters at a time, but a change has to be sent in one packet with its
//! COMMIT and the check that precedes it. So the values are *staged*: a separate statement, which waits for no lock,
//! first puts them into session variables, called *slots*. That also keeps them out of the servers' logs of slow
//! statements, which show parameters.

const MARK: char = '\0';

/// Returns a placeholder that carries these bytes through a statement's text.
pub(crate) fn bytes(bytes: &[u8]) -> String {
    marked(b'b', bytes)
}

/// Returns a placeholder that carries this text through a statement's text. A NUL, which PostgreSQL cannot store, is
/// replaced.
pub(crate) fn text(text: &str) -> String {
    marked(b't', storable(text).as_bytes())
}

/// Encodes a value as a NUL, its kind, its bytes in hex, and another NUL. It fills a slice, because that is several
/// times as fast as the functions of `hex` that allocate.
fn marked(kind: u8, value: &[u8]) -> String {
    let end = 2 + value.len() * 2;
    let mut text = vec![MARK as u8; end + 1];
    text[1] = kind;
    // Neither call can fail: the slice has the right length, and the digits are ASCII.
    hex::encode_to_slice(value, &mut text[2..end]).ok();
    String::from_utf8(text).unwrap_or_default()
}

#[cfg_attr(
    not(any(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "only those features need it")
)]
pub(crate) fn text_or_null(value: Option<&str>) -> String {
    value.map_or_else(|| "NULL".to_owned(), text)
}

/// Replaces each NUL in the text with the Unicode replacement character.
pub(super) fn storable(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Whether these statements contain a placeholder from [`bytes`] or [`text`].
pub(crate) fn is_in(statements: &str) -> bool {
    statements.contains(MARK)
}

/// What was passed to [`bytes`] or [`text`].
pub struct Value {
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_text: bool,
}

/// Takes the values out of the statements. Calls `refer` with each value, in order, and replaces the value's
/// placeholder with the SQL expression that `refer` returns.
pub(crate) fn take(statements: &str, mut refer: impl FnMut(Value) -> String) -> sqlx::Result<String> {
    let malformed = || sqlx::Error::Encode("a statement has a NUL character".into());
    let mut result = String::new();
    let mut rest = statements;

    // A placeholder stands between two `MARK`s. It has one letter for its kind, `t` for text, and then the value's
    // bytes in hexadecimal.
    while let Some((before, marked)) = rest.split_once(MARK) {
        let (value, after) = marked.split_once(MARK).ok_or_else(malformed)?;
        let (kind, digits) = value.split_at_checked(1).ok_or_else(malformed)?;
        let mut bytes = vec![0; digits.len() / 2];
        hex::decode_to_slice(digits, &mut bytes).map_err(|_| malformed())?;
        let value = Value {
            bytes,
            is_text: kind == "t",
        };
        result.push_str(before);
        result.push_str(&refer(value));
        rest = after;
    }
    result.push_str(rest);
    Ok(result)
}

/// Where a value is stored among the session variables (the slots). Slots and bytes count from 1, as in SQL.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) slot: usize,
    pub(crate) start: usize,
    pub(crate) length: usize,
    pub(crate) is_text: bool,
}

/// Statements that read their data from session variables (slots), and the bytes that must be stored in each variable
/// first.
pub(crate) struct PackedData {
    pub(crate) statements: String,
    pub(crate) slots: Vec<Vec<u8>>,
}

/// Moves the values from the statements into at most `most_slots` session variables (slots), and refers to each value
/// with the expression that `read` returns. The values are spread evenly, because a server copies a whole variable to
/// read one value from it.
pub(crate) fn pack(statements: &str, most_slots: usize, read: fn(Place) -> String) -> sqlx::Result<PackedData> {
    let mut slots: Vec<Vec<u8>> = Vec::new();
    let mut indexes = (0..most_slots).cycle();
    let statements = take(statements, |value| {
        let index = indexes.next().unwrap_or_default();
        if index == slots.len() {
            slots.push(Vec::new());
        }
        let place = Place {
            slot: index + 1,
            start: slots[index].len() + 1,
            length: value.bytes.len(),
            is_text: value.is_text,
        };
        slots[index].extend(value.bytes);
        read(place)
    })?;
    Ok(PackedData { statements, slots })
}
