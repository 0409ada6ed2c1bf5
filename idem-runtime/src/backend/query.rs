//! Runs portable statements, and reads their rows.

use futures_util::future::BoxFuture;
use sqlx::{Database, Pool};

use crate::backend::script::Script;
use crate::backend::syntax::Syntax;

/// How a database runs the statements that are written once for all.
pub trait Query: Database {
    /// How the database spells those statements.
    const SYNTAX: &Syntax;

    /// Runs a script, or a statement in the connection's current transaction.
    fn query(conn: &mut Self::Connection, script: impl Into<Script>) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Self::send(conn, script.into())
    }

    /// Implements [`query`](Self::query).
    fn send(conn: &mut Self::Connection, script: Script) -> BoxFuture<'_, sqlx::Result<QueryResult>>;

    /// Whether statements [may be prepared](Script::may_prepare) outside a transaction, on this connection of the pool.
    fn may_prepare(_: &Self::Connection, _: &Pool<Self>) -> bool {
        false
    }
}

/// What the statements of one query have returned.
#[derive(Default)]
pub struct QueryResult {
    pub(crate) rows: Vec<Box<dyn Row>>,
    /// How many rows were written. Meaningless if any were returned.
    pub(crate) changed: u64,
    /// Whether a pooler has answered the text's BEGIN itself, and dropped the statements behind it.
    pub(crate) is_cut_short: bool,
}

/// A row of any database. Types are not checked, because the databases give the same expression different types.
pub(crate) trait Row: Send + Sync {
    fn optional_number(&self, column: usize) -> sqlx::Result<Option<i64>>;
    fn optional_text(&self, column: usize) -> sqlx::Result<Option<String>>;
    fn optional_bytes(&self, column: usize) -> sqlx::Result<Option<Vec<u8>>>;

    fn number(&self, column: usize) -> sqlx::Result<i64> {
        self.optional_number(column).map(Option::unwrap_or_default)
    }

    fn count(&self, column: usize) -> sqlx::Result<u32> {
        Ok(u32::try_from(self.number(column)?.max(0)).unwrap_or(u32::MAX))
    }

    fn text(&self, column: usize) -> sqlx::Result<String> {
        self.optional_text(column).map(Option::unwrap_or_default)
    }
}

impl QueryResult {
    pub(crate) fn add_row(&mut self, row: impl Row + 'static) {
        self.rows.push(Box::new(row));
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.rows.extend(other.rows);
        self.changed += other.changed;
    }
}
