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

/// Reads a level's SQL name, and returns the name of its variant in the runtime.
pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<Ident> {
    let level = reader.string("the value of `isolation` goes in quotes", |value| {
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
    let name = name.replace('-', " ");
    let advice = match nearest(&name, LEVELS.map(|(sql, _)| sql)) {
        Some(meant) => format!("write `isolation = \"{meant}\"`"),
        None => format!("the levels are `{}`", LEVELS.map(|(sql, _)| sql).join("`, `")),
    };
    reader.refuse(level, format!("there is no isolation level `{written}`; {advice}"))
}
