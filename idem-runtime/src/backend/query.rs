//! Runs portable statements, and reads their rows.

use futures_util::future::BoxFuture;
use sqlx::{Database, Pool};

use crate::backend::statement::Statement;
use crate::backend::syntax::Syntax;

/// How a database runs the statements that are written once for all.
pub trait Query: Database {
    /// How the database spells those statements.
    const SYNTAX: &Syntax;

    /// Runs the statements in one packet, and stops at the first that fails. Statements that have values must run in an open
    /// transaction, or be wrapped by [`committed`](Syntax::committed).
    fn query(conn: &mut Self::Connection, sql: impl Into<Statement>) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Self::query_all(conn, sql.into())
    }

    /// Implements [`query`](Self::query).
    fn query_all(conn: &mut Self::Connection, sql: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>>;

    /// Runs a single statement, with its values as its own parameters.
    fn run_bound(conn: &mut Self::Connection, statement: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Self::query_all(conn, statement)
    }

    /// Whether [`commit_write`](Self::commit_write) can take a single round trip on this connection of the pool.
    fn writes_at_once(_: &Self::Connection, _: &Pool<Self>) -> bool {
        false
    }

    /// Runs and commits a single write, which must be safe to repeat. `pool` is the connection's, if statements may be prepared.
    fn commit_write(
        conn: &mut Self::Connection,
        statement: Statement,
        _pool: Option<Pool<Self>>,
    ) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Self::query_all(conn, statement.wrap(Self::SYNTAX.committed))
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
}
