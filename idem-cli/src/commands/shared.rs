//! Helpers for `idem dead` and `idem outbox`: access to their tables, paging, and payloads. Also has the confirmation
//! prompt, which other commands use too.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime};

use idem::Backend;
use serde::Serialize;

use crate::args::Moment;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::terminal;
use crate::text::{self, Align};

/// One command's access to the table of dead letters or of events.
pub(super) struct TableAccess<'d, DB: Backend, T> {
    pub(super) table: T,
    pub(super) database: &'d Database<DB>,
    /// The privileges that the command needs, for the hint after "permission denied".
    rights: &'static str,
    /// When the command started by the database's clock, in milliseconds since 1970.
    now: i64,
}

impl<'d, DB: Backend, T> TableAccess<'d, DB, T> {
    pub(super) async fn open(table: T, database: &'d Database<DB>, rights: &'static str) -> Result<Self, Failure> {
        let now = database.operator.now().await.map_err(database.explain(rights))?;
        let now = chrono::DateTime::parse_from_rfc3339(&now).map_err(|error| error.to_string());
        Ok(Self {
            table,
            database,
            rights,
            now: now.map_err(database.explain(rights))?.timestamp_millis(),
        })
    }

    pub(super) fn explain(&self) -> impl Fn(idem::Error) -> Failure {
        self.database.explain(self.rights)
    }

    /// Like `explain`, for a change in several transactions: also notes that part of it may be done. `done` is a
    /// participle such as `dropped`.
    pub(super) fn explain_half_way(&self, done: &'static str) -> impl Fn(idem::Error) -> Failure {
        move |error| {
            terminal::note(format_args!(
                "note: some may already be {done}; --dry-run shows what is left"
            ));
            let failure = self.explain()(error);
            match failure.code {
                // Replace the usual advice for a busy database. It says that nothing was changed, but here an earlier
                // transaction may have committed.
                Code::Busy => failure.remedy("try again in a moment"),
                _ => failure,
            }
        }
    }

    pub(super) fn age(&self, time: SystemTime) -> String {
        let age = self.time(Moment::Ago(0)).duration_since(time).unwrap_or_default();
        text::age(age.as_secs().cast_signed())
    }

    pub(super) fn time_and_age(&self, time: SystemTime) -> String {
        format!("{} ({} ago)", text::time(&text::rfc3339(time)), self.age(time))
    }

    pub(super) fn time(&self, moment: Moment) -> SystemTime {
        let milliseconds = match moment {
            Moment::Ago(age) => self.now.saturating_sub(age),
            Moment::Since1970(time) => time,
        };
        SystemTime::UNIX_EPOCH + Duration::from_millis(milliseconds.try_into().unwrap_or(0))
    }
}

/// A page's place in a list of dead letters or events.
#[derive(Serialize)]
pub(super) struct Page {
    /// How many rows match, on all pages together.
    pub(super) total: u64,
    /// What --after takes for the next page, if there is one.
    next_after: Option<i64>,
}

impl Page {
    /// Truncates `entries` to the limit. The caller reads one extra row, which shows whether another page follows.
    pub(super) fn cut<T>(entries: &mut Vec<T>, limit: u32, total: u64, id: fn(&T) -> i64) -> Self {
        let has_more = entries.len() > limit as usize;
        entries.truncate(limit as usize);
        let next_after = if has_more { entries.last().map(id) } else { None };
        Self { total, next_after }
    }

    /// The page as a table. `names` heads the first two columns, and `total` is the total in words.
    pub(super) fn text(
        &self,
        names: [&'static str; 2],
        rows: Vec<[String; 7]>,
        total: &str,
        after: Option<i64>,
    ) -> String {
        let mut table = text::Table::new(&[
            (names[0], Align::Right),
            (names[1], Align::Left),
            ("key", Align::Left),
            ("state", Align::Left),
            ("attempts", Align::Right),
            ("age", Align::Right),
            ("error", Align::Left),
        ]);
        let part = format!("{} of {total}", text::number(rows.len()));
        for row in rows {
            table.row(row);
        }

        table.clip_last_column();
        match (self.next_after, after) {
            (Some(next), _) => format!("{table}{part}; `--after {next}` shows the next page"),
            (None, Some(_)) => format!("{table}{part}; this is the last page"),
            (None, None) => format!("{table}{total}"),
        }
    }
}

/// Prints the preface and asks for confirmation. Fails if the user declines, or if there is no terminal.
///
/// For the error messages, `asks` is a clause such as "forget asks for confirmation", and `done` is a participle such
/// as `dropped`.
pub(super) fn confirm(asks: &str, preface: &str, question: &str, done: &str) -> Result<(), Failure> {
    if !terminal::can_ask() {
        return Err(Failure::usage(format!("{asks}, but there is no terminal"))
            .remedy(format!("add `--yes`; nothing was {done}")));
    }
    terminal::note(preface);
    if terminal::ask(question) {
        Ok(())
    } else {
        Err(Failure::new(Code::Declined, format!("declined; nothing was {done}")))
    }
}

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
    pub(super) fn new(bytes: &'b [u8]) -> Self {
        str::from_utf8(bytes).map_or_else(|_| Self::Hex(hex::encode(bytes)), Self::Text)
    }
}

/// Returns the payload's first lines, indented so that they cannot be mistaken for the properties above them. `show` is
/// the command that prints the whole payload with `--payload`.
pub(super) fn beginning(show: &str, payload: &[u8]) -> String {
    beginning_with(&format!("`{show} --payload` writes all of it"), payload)
}

/// Like [`beginning`], with a `hint` that says how to see the rest.
pub(super) fn beginning_with(hint: &str, payload: &[u8]) -> String {
    let inflated = idem_console::inflated(payload);
    let mut out = if inflated.is_some() {
        "compressed with gzip, it holds:\n"
    } else {
        ""
    }
    .to_owned();
    let payload = inflated.as_deref().unwrap_or(payload);
    let shown = terminal::shown_bytes(payload.get(..BYTES).unwrap_or(payload));
    for line in shown.lines().take(LINES) {
        writeln!(out, "  {line}").ok();
    }
    if payload.len() > BYTES || shown.lines().count() > LINES {
        write!(out, "… {hint}").ok();
    }
    out
}

pub(super) fn not_as_json(show: &str) -> Failure {
    Failure::usage("--payload writes raw bytes, so it cannot be combined with --json")
        .remedy(format!("write `{show} --json`, which includes the payload"))
}
