//! What the operator's API needs from each database, and the data that both sides share.

use sqlx::Pool;

use crate::backend::transactions::Transactions;

/// The parts of the operator's API that differ between databases.
pub trait Operations: Transactions {
    /// How the database spells the operator's statements.
    const OPERATOR_SQL: &OperatorSql;

    /// Counts each consumer's claims, ordered by the consumer's name. If `estimate` has the table's size, the counts
    /// are estimated instead, which reads far fewer rows.
    fn claims_by_consumer(
        pool: &Pool<Self>,
        table: Table,
        estimate: Option<Size>,
    ) -> impl Future<Output = sqlx::Result<Vec<Consumer>>> + Send;
}

/// One database's statements for the operator, and the expressions that the shared statements need.
pub struct OperatorSql {
    /// Selects the name of each column of `processed_messages`.
    pub(crate) columns: &'static str,
    /// The columns that an up-to-date table has on this database only.
    pub(crate) extra_columns: &'static [&'static str],
    /// A query for the argument of `place`, and then for two flags (1 or 0): whether the index on `processed_at`
    /// exists, and whether the partitioned table of claims exists.
    pub(crate) shape: &'static str,
    /// Says in words where the tables were looked for.
    pub(crate) place: fn(&str) -> String,
    /// Selects the fields of [`Size`].
    pub(crate) size: fn(Table) -> String,
    pub(crate) can_estimate: bool,
    /// Whether users have rights on tables, which EXPLAIN checks.
    pub(crate) has_rights: bool,
    pub(crate) now: &'static str,
    /// Formats a time in RFC 3339, in UTC.
    pub(crate) rfc3339: fn(&str) -> String,
    /// Converts a time to milliseconds since 1970.
    #[cfg_attr(
        not(all(feature = "effects", feature = "outbox")),
        allow(dead_code, reason = "only actions use it")
    )]
    pub(crate) milliseconds: fn(&str) -> String,
    /// The seconds since a time.
    pub(crate) age: fn(&str) -> String,
    /// The condition that `processed_at` is within the last `hour` or `day`.
    pub(crate) within_last: fn(&str) -> String,
    /// The time this many minutes ago, in a form with which an index on `processed_at` can be searched.
    pub(crate) minutes_ago: fn(u16) -> String,
    /// Writes a time in that form too.
    #[cfg_attr(
        not(all(feature = "effects", feature = "outbox")),
        allow(dead_code, reason = "only actions use it")
    )]
    pub(crate) time: fn(std::time::SystemTime) -> String,
    /// Writes a name or a key as a constant that means the same text in every encoding of the database.
    pub(crate) text: fn(&str) -> String,
    /// A statement that sets a lock timeout for one transaction, on a database where the session's own timeout may be
    /// missing.
    pub(crate) limit_wait: Option<&'static str>,
    /// Limits a session's waits for locks, on a database that has no connection option for that.
    pub(crate) limit_waits: Option<fn(seconds: u128) -> String>,
}

/// A table's bytes, including its indexes, and the database's own estimate of its rows.
#[derive(Clone, Copy)]
pub struct Size {
    pub(crate) bytes: u64,
    pub(crate) rows: Option<u64>,
}

/// A claims table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Table {
    /// The table that every database has.
    Plain,
    /// The partitioned table for handlers with `time`.
    ByDay,
}

impl Table {
    /// The table's name in the database.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "processed_messages",
            Self::ByDay => "processed_messages_by_day",
        }
    }
}

/// A consumer's claims in one table. `None` means unknown without reading the whole table.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Consumer {
    /// The consumer's name.
    pub name: String,
    /// How many claims it has.
    pub rows: Option<u64>,
    /// How many of them are business keys.
    pub business_keys: Option<u64>,
    /// How many hold the version of an aggregate.
    pub versions: Option<u64>,
    /// How many wait for a dead letter.
    pub given_up: Option<u64>,
    /// How many only stop late copies of a letter that was dropped or archived.
    pub discarded: Option<u64>,
    /// How many are from the last hour.
    pub last_hour: Option<u64>,
    /// How many are from the last day.
    pub last_day: Option<u64>,
    /// The time of the oldest claim.
    pub oldest: Option<Timestamp>,
    /// The time of the newest claim.
    pub newest: Option<Timestamp>,
}

/// When a claim was written, by the database's clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Timestamp {
    /// The time in UTC, as precise as the database stores it.
    pub rfc3339: String,
    /// How long ago that was when the claim was read.
    pub age_seconds: i64,
}
