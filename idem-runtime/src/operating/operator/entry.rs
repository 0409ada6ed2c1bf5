//! Claims and their tables, as operators see them.

use std::time::SystemTime;

use crate::backend::operations::{Consumer, Table, Timestamp};
use crate::message::tombstone::{PINNED, Tombstone, time_of};

/// Describes which claims tables exist, and which columns and indexes they have.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Shape {
    /// The columns of `processed_messages`; empty if the table is missing.
    pub columns: Vec<String>,
    /// The columns of an up-to-date table that this one lacks.
    pub missing_columns: Vec<&'static str>,
    /// Whether the pruner's index on `processed_at` exists.
    pub has_index: bool,
    /// Whether the table by days exists.
    pub has_days: bool,
    /// Where the tables were looked for, in words: the search path, the database or the file.
    pub place: String,
    /// Whether the database has no file, and ends with this process.
    pub is_in_memory: bool,
}

impl Shape {
    /// Returns the tables in which to look for a claim.
    pub fn tables(&self) -> impl Iterator<Item = Table> + use<> {
        let by_day = if self.has_days { Some(Table::ByDay) } else { None };
        [Table::Plain].into_iter().chain(by_day)
    }
}

/// Whether [`Operator::status`](crate::operator::Operator::status) counts or estimates. On SQLite it always counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effort {
    /// Counts a table of up to 512 MiB. Estimates if the table is larger, or if the count hits the server's statement
    /// timeout.
    BySize,
    /// Reads the whole table.
    Exact,
    /// Reads little, whatever the table's size.
    Estimate,
}

/// What a claims table holds.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    /// The table that was read.
    pub table: Table,
    /// Its size, including its indexes; on SQLite, the size of the whole file.
    pub bytes: u64,
    /// Whether the figures are estimated.
    pub is_estimate: bool,
    /// How many claims it has, if that is known.
    pub rows: Option<u64>,
    /// The consumers with claims, in the order of their names.
    pub consumers: Vec<Consumer>,
}

/// A consumer's record of a message, a business key or an aggregate.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Claim {
    /// The table that holds the claim.
    pub table: Table,
    /// The consumer's name.
    pub consumer: String,
    /// The key, as it is stored.
    pub key: String,
    /// The day, such as `2026-11-30`, in the table by days.
    pub day: Option<String>,
    /// When the row was last written.
    pub processed_at: Timestamp,
    /// The message's fingerprint, in hexadecimal.
    pub fingerprint: Option<String>,
    /// What became of the message. An aggregate counts as dead-lettered if any of its versions is, and otherwise as
    /// discarded if any version is.
    pub state: State,
    /// The version of an aggregate.
    pub version: Option<i64>,
    /// The lowest version that is not stale. While a version is dead-lettered, this is set instead of `version`,
    /// because the row then does not say whether the previous version was applied or is only the number before the
    /// first version.
    pub next_version: Option<i64>,
    /// The handler's stored result, as JSON.
    pub result: Option<String>,
    /// The messages of this claim that were dead-lettered or discarded.
    pub unprocessed: Vec<Unprocessed>,
}

impl Claim {
    /// Whether the row holds the version of an aggregate.
    #[must_use]
    pub fn is_aggregate(&self) -> bool {
        self.version.is_some() || self.unprocessed.iter().any(|message| message.version.is_some())
    }

    /// Decodes the tombstones in `result`, which mark dead-lettered or discarded messages, into `state` and
    /// `unprocessed`. A claim without tombstones is returned unchanged.
    pub(super) fn with_tombstones(mut self) -> Self {
        let tombstones = Tombstone::all(self.result.as_deref().unwrap_or_default().as_bytes());
        if tombstones.is_empty() {
            return self;
        }
        let state = |is_discarded| if is_discarded { State::Discarded } else { State::GivenUp };
        let unprocessed = tombstones.iter().map(|tombstone| Unprocessed {
            state: state(tombstone.is_discarded),
            version: tombstone.version,
            attempts: tombstone.attempts,
            first_at: time_of(tombstone.first_at),
        });
        self.unprocessed = unprocessed.collect();

        // The claim counts as discarded only if none of its messages is still a dead letter.
        self.state = state(tombstones.iter().all(|tombstone| tombstone.is_discarded));
        self.result = None;
        // Hide a `version` of `i64::MIN` or `PINNED`. Both are placeholders that idem stores for a dead-lettered claim,
        // and not versions that a message had.
        self.version.take_if(|version| [i64::MIN, PINNED].contains(version));

        // While a version is dead-lettered, the stored one may never have been applied. So show only which may run
        // next.
        if self.state == State::GivenUp {
            self.next_version = self.version.take().map(|version| version + 1);
        }
        self
    }
}

/// What has become of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The message was processed.
    Done,
    /// The message waits in a dead letter.
    GivenUp,
    /// The message's dead letter was dropped or archived.
    Discarded,
}

impl State {
    /// `done`, `given_up` or `discarded`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::GivenUp => "given_up",
            Self::Discarded => "discarded",
        }
    }
}

/// A message that was dead-lettered or discarded.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Unprocessed {
    /// Whether the message is dead-lettered or discarded.
    pub state: State,
    /// The message's version, if it belongs to an aggregate.
    pub version: Option<i64>,
    /// How often the message was tried.
    pub attempts: u32,
    /// When it first failed.
    pub first_at: SystemTime,
}
