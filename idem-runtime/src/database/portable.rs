//! SQL that is written once for all databases, for work off the path of a successful delivery.
//!
//! Statements are plain text, which passes through every pooler, even outside a transaction.

use std::time::SystemTime;

use crate::database::which::Kind;
use crate::message::key::hex;

pub(crate) mod conditions;
pub(crate) mod run;

impl Kind {
    /// Text as a constant. A NUL, which PostgreSQL cannot store, is replaced.
    pub(crate) fn text(self, text: &str) -> String {
        let text = text.replace('\0', "\u{fffd}");
        match self {
            #[cfg(feature = "postgres")]
            Self::Postgres => crate::database::postgres::answer::quote(&text),
            #[cfg(feature = "mysql")]
            Self::MySql => crate::database::mysql::answer::constant(text.as_bytes()),
            _ => format!("'{}'", text.replace('\'', "''")),
        }
    }

    pub(crate) fn bytes(self, bytes: &[u8]) -> String {
        match self {
            Self::Postgres => format!("decode('{}', 'hex')", hex(bytes)),
            Self::MySql | Self::Sqlite => format!("x'{}'", hex(bytes)),
        }
    }

    pub(crate) fn text_or_null(self, text: Option<&str>) -> String {
        or_null(text.map(|text| self.text(text)))
    }

    /// The database's clock, in milliseconds since 1970.
    pub(crate) fn now(self) -> &'static str {
        match self {
            Self::Postgres => "floor(date_part('epoch', clock_timestamp()) * 1000)::int8",
            Self::MySql => "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) DIV 1000)",
            Self::Sqlite => "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
        }
    }

    /// The database's clock, as a claim's `processed_at`.
    pub(crate) fn timestamp(self) -> &'static str {
        match self {
            Self::Postgres => "clock_timestamp()",
            Self::MySql => "CURRENT_TIMESTAMP(6)",
            Self::Sqlite => "strftime('%Y-%m-%d %H:%M:%f', 'now')",
        }
    }

    /// Locks what a SELECT reads. On SQLite, the transaction already has the only write lock.
    pub(crate) fn for_update(self) -> &'static str {
        if self == Self::Sqlite { "" } else { "FOR UPDATE" }
    }

    /// What a SELECT without a table needs before its WHERE.
    pub(crate) fn no_table(self) -> &'static str {
        if self == Self::MySql { "FROM DUAL" } else { "" }
    }

    /// Continues an INSERT with assignments for a row that already has this key. On MySQL, an assignment sees the
    /// earlier ones, so read a column before assigning it.
    pub(crate) fn or_update(self, key: &str) -> String {
        match self {
            Self::MySql => "ON DUPLICATE KEY UPDATE".to_owned(),
            Self::Postgres | Self::Sqlite => format!("ON CONFLICT ({key}) DO UPDATE SET"),
        }
    }

    /// Makes an INSERT or UPDATE of at most one row return it. MySQL has to select it again, by the condition `row`.
    pub(crate) fn returning(self, columns: &str, table: &str, row: &str) -> String {
        match self {
            Self::MySql => format!("; SELECT {columns} FROM {table} WHERE {row} AND ROW_COUNT() > 0"),
            Self::Postgres | Self::Sqlite => format!("RETURNING {columns}"),
        }
    }

    /// The parameter at this place, from 1. Use each once, in order.
    pub(crate) fn parameter(self, place: usize) -> String {
        match self {
            Self::Postgres => format!("${place}"),
            Self::MySql | Self::Sqlite => "?".to_owned(),
        }
    }

    /// Queries that leave no transaction open, even with `autocommit` off.
    #[cfg(feature = "effects")]
    pub(crate) fn read(self, queries: &str) -> String {
        match self {
            Self::MySql => format!("{queries}; ROLLBACK AND NO CHAIN NO RELEASE"),
            Self::Postgres | Self::Sqlite => queries.to_owned(),
        }
    }

    /// One statement as a transaction of its own, whatever the session's defaults are. READ COMMITTED takes no gap
    /// locks, and has no serialization failures.
    pub(crate) fn committed(self, statement: &str) -> String {
        match self {
            Self::Postgres => format!("BEGIN ISOLATION LEVEL READ COMMITTED; {BOUND}; {statement}; COMMIT"),
            Self::MySql => format!(
                "ROLLBACK AND NO CHAIN NO RELEASE; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION; \
                 {statement}; COMMIT AND NO CHAIN NO RELEASE"
            ),
            Self::Sqlite => statement.to_owned(),
        }
    }
}

/// Only PostgreSQL waits for a lock forever by default.
pub(crate) const BOUND: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) IS NULL";

pub(crate) fn or_null(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "NULL".to_owned(), |value| value.to_string())
}

/// The condition that the expression has one of these values.
pub(crate) fn one_of(expression: &str, values: impl IntoIterator<Item: ToString>) -> String {
    let values: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    if values.is_empty() {
        return "1 = 0".to_owned();
    }
    format!("{expression} IN ({})", values.join(", "))
}

/// A time as the side tables store it.
pub(crate) fn milliseconds(time: SystemTime) -> u128 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
}
