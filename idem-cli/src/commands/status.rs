//! `idem status` shows what needs attention, and each consumer's claims in figures.

mod attention;
mod declarations;
pub(super) mod handler;
mod letters;
mod programs;
mod replicas;
mod schedules;

use std::fmt::Write as _;

use idem::Backend;
use idem::operator::{Consumer, Effort, Status, Timestamp};
use serde::{Serialize, Serializer};
use serde_json::json;

use crate::database::{Database, READ_CLAIMS};
use crate::failure::Failure;
use crate::report::Report;
use crate::terminal;
use crate::text::{self, Align};

use attention::Attention;
use declarations::DeclarationSection;
use letters::LetterSection;
use replicas::ReplicaSection;

#[derive(Serialize)]
struct Document {
    database: &'static str,
    /// The time by the database's clock.
    now: String,
    #[serde(flatten)]
    attention: Attention,
    #[serde(flatten)]
    reported: ReplicaSection,
    #[serde(flatten)]
    declared: DeclarationSection,
    #[serde(skip)]
    letters: LetterSection,
    #[serde(serialize_with = "tables")]
    tables: Vec<Status>,
}

#[derive(Serialize)]
struct TableJson<'s> {
    table: &'static str,
    bytes: u64,
    is_estimate: bool,
    rows: Option<u64>,
    #[serde(serialize_with = "consumers")]
    consumers: &'s [Consumer],
}

fn tables<S: Serializer>(tables: &[Status], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tables.iter().map(|status| TableJson {
        table: status.table.name(),
        bytes: status.bytes,
        is_estimate: status.is_estimate,
        rows: status.rows,
        consumers: &status.consumers,
    }))
}

struct ConsumerJson<'c>(&'c Consumer);

fn consumers<S: Serializer>(consumers: &[Consumer], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(consumers.iter().map(ConsumerJson))
}

impl Serialize for ConsumerJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let consumer = self.0;
        let oldest = self.0.oldest.as_ref();
        let newest = self.0.newest.as_ref();
        serializer.collect_map([
            ("consumer", json!(consumer.name)),
            ("rows", json!(consumer.rows)),
            ("business_keys", json!(consumer.business_keys)),
            ("versions", json!(consumer.versions)),
            ("given_up", json!(consumer.given_up)),
            ("discarded", json!(consumer.discarded)),
            ("oldest", json!(oldest.map(|time| &time.rfc3339))),
            ("oldest_age_seconds", json!(oldest.map(|time| time.age_seconds))),
            ("newest", json!(newest.map(|time| &time.rfc3339))),
            ("newest_age_seconds", json!(newest.map(|time| time.age_seconds))),
            ("last_hour", json!(consumer.last_hour)),
            ("last_day", json!(consumer.last_day)),
        ])
    }
}

/// Runs `idem status`, which shows what needs attention, the running processes, and each consumer's claims. Claims are
/// counted if `exact` is set, and estimated if `estimate` is. Otherwise the table's size decides.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, exact: bool, estimate: bool) -> Result<Report, Failure> {
    let effort = if exact {
        Effort::Exact
    } else if estimate {
        Effort::Estimate
    } else {
        Effort::BySize
    };

    let operator = &database.operator;
    let explain = database.explain(READ_CLAIMS);
    let mut tables = Vec::new();
    for table in database.require_claims().await?.tables() {
        tables.push(operator.status(table, effort).await.map_err(explain)?);
    }

    let now = operator.now().await.map_err(explain)?;

    // `reported` is what the running processes say about themselves, and `declared` has the handlers' stored settings.
    let document = Document {
        database: database.target.kind.id(),
        now,
        attention: Attention::read(database, tables.iter().any(|table| table.is_estimate)).await,
        reported: ReplicaSection::read(database).await,
        declared: DeclarationSection::read(database).await,
        letters: LetterSection::read(database, &tables).await,
        tables,
    };

    let head = format!(
        "{} {}, {}",
        database.target.kind.name(),
        database.target,
        text::time(&document.now)
    );
    Report::new(text(&head, &document), &document)
}

/// Formats the output of `idem status` below the line `head`: what needs attention, the processes, the handlers'
/// settings, and each table of claims. Writing to a `String` cannot fail, so those results are ignored.
fn text(head: &str, document: &Document) -> String {
    let mut out = format!("{head}\n");
    document
        .attention
        .write(&mut out, document.reported.has_live_process())
        .ok();
    document.reported.write(&mut out).ok();
    document.declared.write(&mut out).ok();
    for status in &document.tables {
        out.push('\n');
        write_table(&mut out, status, document).ok();
    }
    document.letters.write(&mut out).ok();

    let is_estimate = document.tables.iter().any(|table| table.is_estimate);
    if is_estimate {
        let note = "\n~ estimated; ? unknown. Add --exact for exact figures, which reads the whole table";
        out.push_str(&terminal::paint(terminal::FAINT, note));
        out.push('\n');
    }
    out
}

/// Writes the size of one table of claims, and a row of figures for each consumer. `~` marks an estimate, and `?` a
/// figure that is unknown.
fn write_table(out: &mut String, status: &Status, document: &Document) -> std::fmt::Result {
    let about = if status.is_estimate { "~" } else { "" };
    let number = |number: Option<u64>| match number {
        // Print zero without the `~` that marks an estimate.
        Some(0) => "0".to_owned(),
        Some(number) => format!("{about}{}", text::number(number)),
        None => "?".to_owned(),
    };

    let rows = if status.rows == Some(1) { "row" } else { "rows" };
    let what = if document.database == "sqlite" {
        " (the whole file)"
    } else {
        ""
    };

    writeln!(
        out,
        "{}  {} {rows}, {}{what}",
        terminal::paint(terminal::BOLD, status.table.name()),
        number(status.rows),
        indicatif::HumanBytes(status.bytes),
    )?;
    if status.consumers.is_empty() {
        return writeln!(out, "no claims yet");
    }

    let mut table = text::Table::new(&[
        ("consumer", Align::Left),
        ("rows", Align::Right),
        ("business keys", Align::Right),
        ("versions", Align::Right),
        ("last hour", Align::Right),
        ("last day", Align::Right),
        ("newest", Align::Right),
        ("oldest", Align::Right),
        ("since", Align::Left),
    ]);

    // Mark the ages with `~` too if the status is an estimate, because the oldest and newest rows then come from a
    // sample.
    let age = |time: &Timestamp| format!("{about}{}", text::age(time.age_seconds));
    let unknown = || "?".to_owned();
    for consumer in &status.consumers {
        table.row([
            text::shown(&consumer.name),
            number(consumer.rows),
            number(consumer.business_keys),
            number(consumer.versions),
            number(consumer.last_hour),
            number(consumer.last_day),
            consumer.newest.as_ref().map_or_else(unknown, age),
            consumer.oldest.as_ref().map_or_else(unknown, age),
            consumer
                .oldest
                .as_ref()
                .map_or_else(unknown, |time| text::time(&time.rfc3339)),
        ]);
    }

    write!(out, "{table}")
}
