//! `idem dead show` prints one dead letter.

use std::fmt::Write as _;

use idem::Backend;
use idem::effects::Entry;
use idem::failures::{Contents, Filter, State};
use idem::internal::decode::{EVENT_KEY, ORDERED, exact_header};
use idem::operator::Record;
use serde::Serialize;

use super::letters::Letters;
use super::list::LetterJson;
use crate::args::ShowArgs;
use crate::commands::action::actions;
use crate::commands::effects::EntryJson;
use crate::commands::history::RecordJson;
use crate::commands::shared::{BYTES, Bytes, beginning};
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

#[derive(Serialize)]
struct Document<'c> {
    #[serde(flatten)]
    letter: LetterJson<'c>,
    headers: Vec<Header<'c>>,
    payload: Bytes<'c>,
    /// The payload as it arrived, if it has been corrected.
    original: Option<Bytes<'c>>,
    /// The consumers that a replay does not run again.
    done_by: &'c [String],
    effects: Vec<EntryJson<'c>>,
    /// The other payloads with which the producer has sent this message again since it became a dead letter.
    copies: Vec<RecordJson<'c>>,
}

#[derive(Serialize)]
struct Header<'c> {
    name: &'c str,
    value: Bytes<'c>,
}

/// Runs `idem dead show`: describes one dead letter. With `--payload`, it writes only the raw bytes of a payload.
pub(super) async fn run<DB: Backend>(letters: &Letters<'_, DB>, args: &ShowArgs) -> Result<Report, Failure> {
    let id = args.id;
    let Some(contents) = letters.table.show(id).await.map_err(letters.explain())? else {
        let what = format!("there is no dead letter {id}; it may have been replayed, dropped or pruned");
        return Err(Failure::new(Code::No, what).remedy("`idem dead list` shows the dead letters that are left"));
    };

    let payload = contents.received.payload();
    let headers = contents.received.headers();

    // A copy is another payload that the producer has since sent for the same message.
    let copies = actions(letters.database).copies(id).await.map_err(letters.explain())?;
    if let Some(wanted) = args.copy {
        let copy = copies.iter().find(|copy| copy.id == wanted);
        let Some(payload) = copy.and_then(|copy| copy.replacement.as_deref()) else {
            let what = format!("dead letter {id} has no copy {wanted}");
            return Err(Failure::new(Code::No, what).remedy(format!("`idem dead show {id}` lists its copies")));
        };
        return Ok(Report::bytes(payload));
    } else if args.payload {
        // `--original` asks for the payload before an operator corrected it. If nobody did, write the current one.
        let original = if args.original {
            contents.original.as_deref()
        } else {
            None
        };
        return Ok(Report::bytes(original.unwrap_or(payload)));
    }

    // Read the calls to external APIs that were made for this message.
    let effects = letters
        .table
        .effects(&Filter::all().ids([id]).state(contents.letter.state))
        .await;
    let effects = effects.map_err(letters.explain())?;
    let document = Document {
        letter: LetterJson::from(&contents.letter),
        headers: headers
            .iter()
            .map(|(name, value)| Header {
                name,
                value: Bytes::new(value),
            })
            .collect(),
        payload: Bytes::new(payload),
        original: contents.original.as_deref().map(Bytes::new),
        done_by: &contents.done_by,
        effects: effects.iter().map(EntryJson::from).collect(),
        copies: copies.iter().map(RecordJson::from).collect(),
    };

    // The text has one property per line, followed by the payload's first lines.
    Report::new(
        properties(letters, &contents, &effects, &copies) + &beginning(&format!("idem dead show {id}"), payload),
        &document,
    )
}

/// Formats a dead letter with one property per line. `effects` are the calls to external APIs that were made for its
/// message, and `copies` are other payloads that the producer has since sent for it.
fn properties<DB: Backend>(
    letters: &Letters<'_, DB>,
    contents: &Contents,
    effects: &[Entry],
    copies: &[Record],
) -> String {
    let letter = &contents.letter;
    let mut out = String::new();
    let mut line = |name: &str, value: &str| {
        writeln!(out, "{name:<13} {}", text::shown(value)).ok();
    };

    line("letter", &letter.id.to_string());
    line("consumer", &letter.consumer);
    line("key", letter.key.as_deref().unwrap_or("(none)"));
    if let Some(id) = &letter.message_id {
        line("message id", id);
    }
    if let Some(key) = &letter.business_key {
        line("business key", key);
    }
    if let Some(version) = letter.version {
        line("version", &version.to_string());
    } else if has_ordering_key(contents) {
        line(
            "order",
            "later messages of its ordering key may have been applied; a replay comes after them",
        );
    }

    let meaning = match letter.state {
        State::Waiting => "waiting for the dead letter of an earlier version",
        State::Replay => "marked for the worker in your program",
        State::Archived => "only kept for reference",
        _ => "replay, drop or archive it",
    };

    line("state", &format!("{} ({meaning})", letter.state));
    line("attempts", &text::number(letter.attempts));
    line("first failed", &letters.time_and_age(letter.first_at));
    line("last failed", &letters.time_and_age(letter.last_at));
    line("group", &letter.group);
    line("error", &letter.error);
    // Name the other handlers that have already processed this message.
    if !contents.done_by.is_empty() {
        line("done by", &contents.done_by.join(", "));
    }
    for entry in effects {
        line("effect", &format!("{} {}: {}", entry.effect, entry.key, entry.status));
        if let Some(error) = entry.error.as_ref().filter(|error| !letter.error.contains(*error)) {
            line("its error", error);
        }
    }
    for (name, value) in contents.received.headers() {
        line(
            "header",
            &terminal::clip(&format!("{name}: {}", terminal::shown_bytes(value)), BYTES),
        );
    }

    let size = |bytes: &[u8]| text::count(bytes.len() as u64, "byte", "bytes");
    if let Some(original) = &contents.original {
        line(
            "original",
            &format!(
                "{} before the correction; `--payload --original` prints it",
                size(original)
            ),
        );
    }

    for Record {
        id, at, replacement, ..
    } in copies
    {
        let size = size(replacement.as_deref().unwrap_or_default());
        let age = letters.age(*at);
        line(
            "copy",
            &format!("{size} that the producer sent {age} ago; `--payload --copy {id}` prints them"),
        );
    }

    line("payload", &size(contents.received.payload()));
    out
}

fn has_ordering_key(contents: &Contents) -> bool {
    let has_value = |name| exact_header(contents.received.headers(), name).is_some_and(|value| !value.is_empty());
    has_value(EVENT_KEY) || has_value(ORDERED)
}
