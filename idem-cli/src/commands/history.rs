//! `idem history` shows who has changed what.

use std::fmt::Write as _;

use idem::Backend;
use idem::operator::Record;
use serde::Serialize;

use super::action::actions;
use super::shared::Bytes;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

/// How much of a payload or a result the text shows.
const WIDTH: usize = 200;

#[derive(Serialize)]
struct Document<'r> {
    records: Vec<RecordJson<'r>>,
}

#[derive(Serialize)]
pub(super) struct RecordJson<'r> {
    id: i64,
    at: String,
    who: &'r str,
    action: &'static str,
    consumer: Option<&'r str>,
    key: Option<&'r str>,
    business_key: Option<&'r str>,
    letter: Option<i64>,
    effect: Option<&'r str>,
    previous_state: Option<&'r str>,
    replaced: Option<Bytes<'r>>,
    replacement: Option<Bytes<'r>>,
}

impl<'r> From<&'r Record> for RecordJson<'r> {
    fn from(record: &'r Record) -> Self {
        Self {
            id: record.id,
            at: text::rfc3339(record.at),
            who: &record.who,
            action: record.action.name(),
            consumer: record.consumer.as_deref(),
            key: record.key.as_deref(),
            business_key: record.business_key.as_deref(),
            letter: record.letter,
            effect: record.effect.as_deref(),
            previous_state: record.previous_state.as_deref(),
            replaced: record.replaced.as_deref().map(Bytes::new),
            replacement: record.replacement.as_deref().map(Bytes::new),
        }
    }
}

/// Runs `idem history`: lists up to `limit` changes that operators have made, optionally only those to one key.
pub(super) async fn run<DB: Backend>(
    database: &Database<DB>,
    key: Option<String>,
    limit: u32,
) -> Result<Report, Failure> {
    let keys = key.as_deref().map_or_default(idem::internal::stored_forms);
    let records = actions(database).history(&keys, limit).await;
    let Some(records) = records.map_err(database.explain("SELECT on idem_history"))? else {
        let what = "the table `idem_history` is missing, or this user may not read it";
        return Err(Failure::new(Code::NoTable, what)
            .remedy("run `idem migrate --letters`; `idem schema --history` prints the SQL"));
    };

    let document = Document {
        records: records.iter().map(RecordJson::from).collect(),
    };

    let text: String = records.iter().map(describe).collect();
    Report::new(
        if text.is_empty() {
            "no changes are recorded"
        } else {
            &text
        },
        &document,
    )
}

fn describe(record: &Record) -> String {
    let time = text::time(&text::rfc3339(record.at));
    let names = [&record.consumer, &record.key, &record.business_key];
    let names: Vec<String> = names.into_iter().flatten().cloned().collect();
    let mut out = format!(
        "{time}  {} {}  {}\n",
        text::shown(&record.who),
        text::shown(&record.summary()),
        text::list(&names)
    );
    for (label, data) in [("before", &record.replaced), ("after", &record.replacement)] {
        if let Some(data) = data {
            let start = String::from_utf8_lossy(data.get(..4 * WIDTH).unwrap_or(data));
            writeln!(out, "  {label:<7} {}", terminal::clip(&text::shown(&start), WIDTH)).ok();
        }
    }
    out
}
