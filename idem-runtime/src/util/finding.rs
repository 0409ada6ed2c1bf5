//! The findings of the doctor, which errors about an unfit database also carry.

pub(crate) mod table;

use std::fmt;
use std::panic::Location;

use crate::util::codes::Unfit;
use crate::util::warn::warn_or_print;

pub(crate) const MIGRATE: &str = "run `idem::migrate(&pool).await?` or `idem migrate`";

/// What [`doctor`](crate::doctor()) found, the worst first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The findings; empty if all is well.
    pub findings: Vec<Finding>,
    /// The [format](crate::sql::FORMAT) that [`migrate`](crate::migrate()) has recorded. `None` if there is no record,
    /// if the user may not read it, and in the report of an error.
    pub format: Option<u32>,
}

impl Report {
    pub(crate) fn new(findings: Vec<Finding>) -> Self {
        Self { findings, format: None }
    }

    /// Whether none of the findings is a [`Severity::Error`].
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let mut findings = self.findings.iter();
        findings.all(|finding| finding.severity != Severity::Error)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.findings.is_empty() {
            f.write_str("no problems found")?;
        }
        for (index, finding) in self.findings.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            finding.fmt(f)?;
        }
        match self.format {
            Some(format) => write!(f, "\nthe tables have format {format}"),
            None => Ok(()),
        }
    }
}

/// One thing that [`doctor`](crate::doctor()) found.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// How bad the finding is.
    pub severity: Severity,
    /// The check's name, as in the table in the docs of [`doctor`](crate::doctor()).
    pub check: &'static str,
    /// What is wrong, and why it matters.
    pub what: String,
    /// How to fix the problem. If it lists several ways, the first is enough.
    pub remedy: String,
    /// Where in the library's source the finding was created.
    place: &'static Location<'static>,
    /// Whether `migrate` must leave the table alone, because it is not idem's claims table.
    pub(crate) forbids_upgrade: bool,
    /// Whether the finding is about a setting under which a crash can undo commits.
    pub(crate) loses_commits: bool,
}

impl Finding {
    /// Logs the finding as a warning with this message, or writes it to stderr if no `tracing` subscriber would show it.
    #[cfg_attr(
        not(feature = "tracing"),
        allow(unused_variables, reason = "only an event has a message")
    )]
    pub(crate) fn announce(&self, message: &str) {
        warn_or_print!(self; finding = %one_line(&self.to_string()), "{message}");
    }

    /// Marks the finding as being about a view or a foreign table that merely has the claims table's name. `migrate`
    /// then leaves that object alone.
    pub(crate) fn forbidding_upgrade(mut self) -> Self {
        self.forbids_upgrade = true;
        self
    }

    /// Reports a setting under which a crash can undo what was committed.
    #[track_caller]
    pub(crate) fn lost_commits(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            loses_commits: true,
            ..Self::warning("durability", what, remedy)
        }
    }

    #[track_caller]
    pub(crate) fn view(name: &str) -> Self {
        let finding = Self::error(
            "table",
            format!("`{name}` is a view or a foreign table, which cannot ensure that a message is claimed only once"),
            format!("put the table itself in its place: `DROP VIEW {name}`, and then `ALTER TABLE … RENAME TO {name}`"),
        );
        finding.forbidding_upgrade()
    }

    /// Reports several tables with the same name, where the session decides which one a statement finds. `greatest` is
    /// the database's name for the function that returns the greater of two values.
    #[track_caller]
    pub(crate) fn two_tables(tables: &[String], greatest: &str) -> Self {
        let remedy = match tables {
            [first, second, ..] => format!(
                "while no consumer runs, `{}`, and only after that has succeeded `DROP TABLE {first}`; to keep the \
                 first table instead, swap the two names",
                merge(first, second, greatest)
            ),
            _ => String::new(),
        };
        Self::error(
            "search-path",
            format!(
                "there are several tables with this name: {}; statements find the first, but if another session finds another one, or this session later does, every redelivered message runs again",
                tables.join(", ")
            ),
            remedy,
        )
    }

    /// Reports several archive tables, or returns `None` if there is at most one. It is only a warning, because it
    /// stops only a pruner that archives, and no delivery.
    #[track_caller]
    pub(crate) fn two_archives(tables: &[String], columns: &str) -> Option<Self> {
        let [first, second, ..] = tables else { return None };
        Some(Self::warning(
            "search-path",
            format!(
                "there are several archive tables: {}; the pruner refuses to choose one",
                tables.join(", ")
            ),
            format!(
                "`INSERT INTO {second} ({columns}) SELECT {columns} FROM {first}`, \
                 and only after that has succeeded `DROP TABLE {first}`"
            ),
        ))
    }

    /// Returns the file and the line at which the library creates the finding. Tests use them to check that they
    /// provoke every finding and follow its remedy.
    #[doc(hidden)]
    #[must_use]
    pub fn place(&self) -> (&'static str, u32) {
        (self.place.file(), self.place.line())
    }

    /// Whether the claims table itself is at fault, and merges, repeats or refuses messages for everyone.
    pub(crate) fn is_of_the_table(&self) -> bool {
        let is_of_definition = matches!(self.check, "table" | "primary-key" | "columns" | "triggers");
        let is_of_context = ["search-path", "encoding", "row-security", "primaries", "citus"].contains(&self.check);
        self.severity == Severity::Error && (is_of_definition || is_of_context)
    }

    /// Reports the database setting that made a claim fail.
    #[track_caller]
    pub(crate) fn for_claim(unfit: Unfit) -> Self {
        match unfit {
            Unfit::Distributed => Self::distributed("processed_messages"),
            Unfit::Encoding => Self::encoding(None),
            Unfit::Journal => Self::no_journal("`main`, or of one that is attached,"),
            Unfit::Primaries => Self::error(
                "primaries",
                "the server uses Group Replication with several primaries, where a message that reaches two of them at once can take effect twice",
                "`SELECT group_replication_switch_to_single_primary_mode()`; or, if all your programs write to the \
                 same node, declare that with `ALTER TABLE processed_messages COMMENT = 'idem: one writer'`",
            ),
        }
    }

    #[track_caller]
    pub(crate) fn distributed(table: &str) -> Self {
        Self::error(
            "citus",
            format!(
                "Citus has distributed `{table}` to other nodes, where the library's statements fail: only your own tables may be distributed"
            ),
            format!("`SELECT undistribute_table('{table}')`, and then {MIGRATE}"),
        )
    }

    /// Reports a database encoding other than UTF-8. Such an encoding merges keys, or lacks some of their characters.
    #[track_caller]
    pub(crate) fn encoding(encoding: Option<&str>) -> Self {
        Self::error(
            "encoding",
            format!(
                "the encoding of the database is {}, not UTF8: keys with characters that it lacks are refused, and keys whose characters it cannot tell apart are merged, so new messages count as duplicates",
                encoding.unwrap_or("another one")
            ),
            "recreate the database with `CREATE DATABASE … ENCODING 'UTF8' TEMPLATE template0`, and restore its tables there",
        )
    }

    /// Reports `journal_mode = OFF`, under which SQLite cannot roll back.
    #[track_caller]
    pub(crate) fn no_journal(database: &str) -> Self {
        Self::error(
            "rollback",
            format!(
                "the journal mode of the database {database} is OFF, so a rollback is incomplete: a failed delivery may leave its claim, and then its redelivery counts as a duplicate and the message is lost; or it may leave its effects, which are then applied twice"
            ),
            "connect with `.journal_mode(SqliteJournalMode::Wal)`, and do not run `PRAGMA journal_mode = OFF`",
        )
    }

    /// Reports a claims table whose MySQL storage engine has no transactions.
    #[track_caller]
    pub(crate) fn engine(engine: &str) -> Self {
        // An empty engine name means that `processed_messages` is a view, so report that instead.
        if engine.is_empty() {
            return Self::view("processed_messages");
        }
        Self::error(
            "table",
            format!(
                "the table's engine is {engine}, which has no transactions: a claim stays when its delivery is rolled back, and the message is lost"
            ),
            "`ALTER TABLE processed_messages ENGINE = InnoDB`",
        )
    }

    #[track_caller]
    pub(crate) fn error(check: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Error, check, what, remedy)
    }

    #[track_caller]
    pub(crate) fn warning(check: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Warning, check, what, remedy)
    }

    #[track_caller]
    pub(crate) fn note(check: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Note, check, what, remedy)
    }

    #[track_caller]
    fn new(severity: Severity, check: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            severity,
            check,
            what: what.into(),
            remedy: remedy.into(),
            place: Location::caller(),
            forbids_upgrade: false,
            loses_commits: false,
        }
    }
}

/// Builds a statement that copies claims into another table. For a key that is in both tables, it keeps the newer
/// version and the later time.
pub(crate) fn merge(from: &str, into: &str, greatest: &str) -> String {
    if from.ends_with("_by_day") {
        let columns = "consumer, message_id, day, processed_at, fingerprint, result";
        return format!("INSERT INTO {into} ({columns}) SELECT {columns} FROM {from} ON CONFLICT DO NOTHING");
    }
    let columns = "consumer, message_id, processed_at, version, fingerprint, result";
    format!(
        "INSERT INTO {into} AS kept ({columns}) SELECT {columns} FROM {from} WHERE true ON CONFLICT (consumer, message_id) DO UPDATE \
         SET processed_at = {greatest}(kept.processed_at, excluded.processed_at), \
         version = {greatest}(coalesce(kept.version, excluded.version), coalesce(excluded.version, kept.version))"
    )
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} [{}]: {}\n  remedy: {}",
            self.severity, self.check, self.what, self.remedy
        )
    }
}

/// How bad a [`Finding`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Severity {
    /// Messages fail, or may be lost or applied twice.
    Error,
    /// Nothing fails yet, but it will cause trouble.
    Warning,
    /// Worth knowing; nothing is wrong.
    Note,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        })
    }
}

/// Joins a text with findings into one line for a log, which would otherwise show each line break as `\n`, or split the
/// event at it.
#[doc(hidden)]
#[must_use]
pub fn one_line(text: &str) -> String {
    let mut joined = String::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if joined.ends_with([':', ';', ',', '.']) {
            joined.push(' ');
        } else if !joined.is_empty() {
            joined.push_str("; ");
        }
        joined.push_str(line);
    }
    joined
}

/// Formats a number with its noun, as in `1 claim` and `2 claims`.
pub(crate) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
