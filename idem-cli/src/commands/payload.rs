//! The payload of a letter or an event, as text and as JSON.

use std::fmt::Write as _;

use serde::Serialize;

use crate::failure::Failure;
use crate::{store, terminal};

/// How many bytes of a payload or header the text shows, and how many lines of a payload.
pub(super) const BYTES: usize = 1000;
const LINES: usize = 20;

/// `{"text": …}` if the bytes are UTF-8, and `{"hex": …}` otherwise.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Bytes<'b> {
    Text(&'b str),
    Hex(String),
}

impl<'b> Bytes<'b> {
    pub(super) fn of(bytes: &'b [u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Self::Hex(store::hex(bytes)), Self::Text)
    }
}

/// The payload's first lines, indented so that none can pass for a property. `show` is the command.
pub(super) fn beginning(show: &str, payload: &[u8]) -> String {
    let shown = terminal::shown_bytes(payload.get(..BYTES).unwrap_or(payload));
    let mut out = String::new();
    for line in shown.lines().take(LINES) {
        writeln!(out, "  {line}").ok();
    }
    if payload.len() > BYTES || shown.lines().count() > LINES {
        write!(out, "… `{show} --payload` writes all of it").ok();
    }
    out
}

pub(super) fn not_as_json(show: &str) -> Failure {
    Failure::usage("--payload writes raw bytes, so it cannot be combined with --json")
        .remedy(format!("write `{show} --json`, which includes the payload"))
}
