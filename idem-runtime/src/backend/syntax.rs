//! Lets SQL be written once for all databases.
//!
//! Most statements are plain text, which passes through every pooler, even outside a transaction. Logs show that text, so
//! users' data goes into the parameters of a [statement](crate::backend::statement).

use std::time::SystemTime;

use crate::backend::side_queries::HeaderSql;
use crate::backend::statement::storable;
#[cfg(feature = "outbox")]
use crate::backend::statement::{Columns, Statement, Value};

/// How one database spells what the portable statements need.
#[derive(Debug)]
pub struct Syntax {
    /// Quotes text that has no NUL.
    pub(crate) quote: fn(&str) -> String,
    /// Writes bytes as a constant.
    pub(crate) bytes: fn(&[u8]) -> String,
    /// The database's clock, in milliseconds since 1970.
    pub(crate) now: &'static str,
    /// A short expression for the idle poll, whose time is between its statement's start and a second after `now`.
    #[cfg(feature = "outbox")]
    pub(crate) soon: &'static str,
    /// The database's clock, as a claim's `processed_at`.
    pub(crate) timestamp: &'static str,
    /// The clause that locks the rows which a SELECT reads.
    pub(crate) for_update: &'static str,
    /// Expressions on a dead letter's headers.
    pub(crate) headers: HeaderSql,
    /// What a SELECT without a table needs before its WHERE.
    pub(crate) no_table: &'static str,
    /// Returns the upsert clause that follows an INSERT, up to its assignments. On MySQL, an assignment sees the
    /// earlier ones, so read a column before assigning it.
    pub(crate) or_update: fn(key: &str) -> String,
    /// Makes an INSERT or UPDATE of at most one row return that row, which the condition `row` finds.
    pub(crate) returning: fn(columns: &str, table: &str, row: &str) -> String,
    /// What precedes the statements of the [idle loops' poll](crate::features::background::poll), so that the planner uses
    /// the indexes.
    pub(crate) before_poll: &'static str,
    /// What follows a condition in parentheses, to make it 1 or 0.
    pub(crate) as_number: &'static str,
    /// Begins a transaction that only reads.
    #[cfg(feature = "effects")]
    pub(crate) begin_reading: &'static str,
    /// How a statement that stays prepared finds its rows.
    #[cfg(feature = "effects")]
    pub(crate) by_key: ByKey,
    /// A NULL of the type for bytes.
    #[cfg(feature = "effects")]
    pub(crate) no_bytes: &'static str,
    /// A query for how many rows the connection has written. It is only set for a database that accepts writes after
    /// `begin_reading`.
    #[cfg(feature = "effects")]
    pub(crate) count_changes: Option<&'static str>,
    /// How the side tables are created and found.
    pub(crate) tables: &'static crate::backend::tables::syntax::TableSyntax,
    /// Whether a [script](crate::backend::script) may open a transaction, which a failed statement leaves open.
    pub(crate) opens_transaction: bool,
    /// The statement that configures one of the library's own transactions. `None` if the session's defaults are
    /// suitable.
    pub(crate) settings: Option<&'static str>,
    /// Like `settings`, but also makes the server end the transaction if its process freezes, where that needs no
    /// setting of the whole session.
    #[cfg(feature = "declarations")]
    pub(crate) brief_settings: Option<&'static str>,
    /// Whether the database runs inside this process, without a server and without round trips.
    pub(crate) is_embedded: bool,
    /// A query for three values: the name of the schema, database or file that holds the claims; the session's search
    /// path or current database; and 1 if [`cluster`](Self::cluster) may be run. It must not fail for a missing table
    /// or privilege, since that could abort the caller's transaction.
    pub(crate) store: &'static str,
    /// Selects an id that a primary shares with its standbys.
    pub(crate) cluster: Option<&'static str>,
    /// Selects the server's name, on a database that has servers but no such id.
    pub(crate) server: Option<&'static str>,
    /// Builds an INSERT of these rows, in their order. `into` names the table and its columns.
    #[cfg(feature = "outbox")]
    pub(crate) insert: fn(into: &str, rows: Vec<Vec<Value>>, Columns<'_>) -> Statement,
    /// Whether a value of such an INSERT may name an earlier column of its row.
    #[cfg(feature = "outbox")]
    pub(crate) reads_earlier_columns: bool,
    /// What turns a text into an event's id.
    #[cfg(feature = "outbox")]
    pub(crate) as_uuid: &'static str,
    /// Wraps one value of an INSERT into the outbox. On MySQL, the wrapper locks a row of `idem_outbox_gates`. The
    /// relay, which sends the events, can tell from that lock whether an open transaction may still commit an event
    /// with a low position.
    #[cfg(feature = "outbox")]
    pub(crate) through_gate: fn(schema: &str, value: &str) -> String,
}

/// Builds the parts of statements that find rows by their table's primary key, and have to do so at any size of the table.
#[cfg(feature = "effects")]
#[derive(Debug)]
pub(crate) struct ByKey {
    /// Returns the FROM and WHERE clauses for the row that meets `condition`, and has `value` in the key's last `column`.
    pub(crate) row: fn(table: &str, condition: &str, column: &str, value: &str) -> String,
    /// The same, for the rows with any value in that column.
    pub(crate) rows: fn(table: &str, condition: &str, column: &str) -> String,
    /// Returns a statement that updates such rows. `changes` has to name the table of each column that it reads.
    pub(crate) update: fn(table: &KeyedTable, changes: &str, condition: &str) -> String,
}

/// What [`ByKey::update`] has to know about a table.
#[cfg(feature = "effects")]
#[allow(dead_code, reason = "a program may only have databases that need just the name")]
pub(crate) struct KeyedTable {
    pub(crate) name: &'static str,
    pub(crate) key: &'static str,
    /// The columns that an INSERT has to fill.
    pub(crate) required: Vec<&'static str>,
}

#[cfg(feature = "effects")]
impl ByKey {
    /// For a database that always prefers a key's index.
    #[allow(dead_code, reason = "a program may only have another database")]
    pub(crate) const PLAIN: Self = Self {
        row: |table, condition, column, value| format!("FROM {table} WHERE {condition} AND {column} = {value}"),
        rows: |table, condition, _| format!("FROM {table} WHERE {condition}"),
        update: |table, changes, condition| format!("UPDATE {} SET {changes} WHERE {condition}", table.name),
    };
}

impl Syntax {
    /// Quotes a key, an id or a name as an SQL constant, which logs will show. A NUL, which PostgreSQL cannot store,
    /// is replaced.
    pub(crate) fn literal(&self, text: &str) -> String {
        (self.quote)(&storable(text))
    }

    pub(crate) fn literal_or_null(&self, text: Option<&str>) -> String {
        or_null(text.map(|text| self.literal(text)))
    }
}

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

/// Builds the condition that any of these conditions holds. They are nested by halves, because SQLite refuses a chain of
/// a thousand.
#[cfg_attr(
    not(all(feature = "effects", feature = "outbox")),
    allow(dead_code, reason = "only actions use it")
)]
pub(crate) fn any_of(conditions: &[String]) -> String {
    match conditions {
        [] => "1 = 0".to_owned(),
        [only] => only.clone(),
        _ => {
            let (first, second) = conditions.split_at(conditions.len() / 2);
            format!("({} OR {})", any_of(first), any_of(second))
        }
    }
}

/// Converts a time to milliseconds since 1970, as the side tables store it.
pub(crate) fn milliseconds(time: SystemTime) -> u128 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
}

/// Collects the conditions of a WHERE clause before the database is known.
#[derive(Debug, Clone, Default)]
pub(crate) struct Conditions {
    plain: Vec<String>,
    /// Columns and their values, which each database quotes differently.
    texts: Vec<(&'static str, String)>,
}

impl Conditions {
    pub(crate) fn and(&mut self, condition: String) {
        self.plain.push(condition);
    }

    pub(crate) fn and_text(&mut self, column: &'static str, text: String) {
        self.texts.push((column, text));
    }

    /// Joins all conditions and `last` with AND.
    pub(crate) fn with(&self, sql: &Syntax, last: String) -> String {
        let texts = self.texts.iter();
        let texts = texts.map(|(column, text)| format!("{column} = {}", sql.literal(text)));
        let all: Vec<String> = self.plain.iter().cloned().chain(texts).chain([last]).collect();
        all.join(" AND ")
    }
}
