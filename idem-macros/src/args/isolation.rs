//! Parses the argument `isolation`, the isolation level of the handler's transaction.

use proc_macro2::{Ident, Span};

use crate::args::reader::Reader;
use crate::errors::nearest;
use crate::types::text;

/// Each isolation level's name in SQL, and its variant of the runtime's `Isolation`.
const LEVELS: [(&str, &str); 4] = [
    ("read uncommitted", "ReadUncommitted"),
    ("read committed", "ReadCommitted"),
    ("repeatable read", "RepeatableRead"),
    ("serializable", "Serializable"),
];

/// Reads the value of `isolation`, such as `"read committed"`, and returns the name of its variant in the runtime's
/// `Isolation`, such as `ReadCommitted`. Reports any other value with a suggestion, and returns `None`.
pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<Ident> {
    let level = reader.string("the value of `isolation` goes in quotes", |value| {
        // The value lacks quotes, as in `Isolation::Serializable`. Guess the level that the error should suggest.
        let name = text(value).to_lowercase();
        let name = name.rsplit("::").next().unwrap_or_default();
        let meant = nearest(name, LEVELS.map(|(sql, _)| sql));
        meant.unwrap_or("serializable").to_owned()
    })?;

    let written = level.value();
    // Accept any case, and `_` for a space, because SQL keywords are often written as in `READ_COMMITTED`.
    let name = written.to_lowercase().replace('_', " ");
    if let Some((_, variant)) = LEVELS.iter().find(|(sql, _)| name == *sql) {
        return Some(Ident::new(variant, Span::call_site()));
    }

    // There is no such level. Suggest the most similar one, or else list them all.
    let name = name.replace('-', " ");
    let advice = match nearest(&name, LEVELS.map(|(sql, _)| sql)) {
        Some(meant) => format!("write `isolation = \"{meant}\"`"),
        None => format!("the levels are `{}`", LEVELS.map(|(sql, _)| sql).join("`, `")),
    };
    reader.refuse(level, format!("there is no isolation level `{written}`; {advice}"))
}
