//! Sends several plain-text statements in one packet, and checks that the result is theirs by a *nonce*: a unique
//! number that one of the statements selects.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use futures_util::StreamExt as _;
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, Either, Executor as _, FromRow, PgConnection, Postgres, Row as _};

pub(crate) type BoundQuery = sqlx::query::Query<'static, Postgres, PgArguments>;

/// Configures one of the library's own transactions. It sets a lock timeout, because PostgreSQL waits forever by
/// default, and the encoding, because sqlx only reads UTF-8.
pub(crate) const BOUND: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) \
    || set_config('client_encoding', 'UTF8', true) IS NULL";

/// Sets a lock timeout and the encoding for one of the library's own transactions. It also ends a session that is idle in
/// that transaction for ten seconds, or for the session's own
/// limit if that is shorter. A limit of zero means none.
pub(super) const BRIEF: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) \
    || set_config('client_encoding', 'UTF8', true) \
    || set_config('idle_in_transaction_session_timeout', least(10000, \
         nullif(1000 * date_part('epoch', current_setting('idle_in_transaction_session_timeout')::interval), 0))::int8::text, true) IS NULL";

/// The result of a packet of statements.
#[derive(Default)]
pub(crate) struct QueryResult {
    pub(crate) rows: Vec<PgRow>,
    /// How many rows each completed statement affected or returned.
    pub(crate) done: Vec<u64>,
    /// Why the next statement failed.
    pub(crate) error: Option<sqlx::Error>,
}

impl QueryResult {
    /// Returns the first row, and fails unless its first column is the nonce. The first statement of a packet selects
    /// the nonce.
    pub(crate) fn first(&self, nonce: i64) -> sqlx::Result<&PgRow> {
        let row = self.rows.first().ok_or_else(desynced)?;
        check(row, nonce)?;
        Ok(row)
    }

    /// Fails unless all statements completed.
    pub(crate) fn complete(mut self) -> sqlx::Result<Self> {
        self.error.take().map_or(Ok(self), Err)
    }

    /// Fails unless all statements completed and the first row has the nonce.
    pub(crate) fn whole(self, nonce: i64) -> sqlx::Result<Self> {
        let result = self.complete()?;
        result.first(nonce)?;
        Ok(result)
    }
}

/// Runs the statements of a text. PostgreSQL stops at the first that fails:
/// <https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-MULTI-STATEMENT>
pub(crate) fn query(conn: &mut PgConnection, text: String) -> impl Future<Output = QueryResult> {
    #[inline(never)]
    async move {
        let mut result = QueryResult::default();
        let mut stream = conn.fetch_many(sqlx::raw_sql(AssertSqlSafe(text)));
        while let Some(next) = stream.next().await {
            match next {
                Ok(Either::Left(done)) => result.done.push(done.rows_affected()),
                Ok(Either::Right(row)) => result.rows.push(row),
                Err(error) => {
                    result.error = Some(error);
                    break;
                }
            }
        }
        result
    }
}

/// Fails unless the row's first column is the nonce.
pub(crate) fn check(row: &PgRow, nonce: i64) -> sqlx::Result<()> {
    match row.try_get::<i64, _>(0) {
        Ok(found) if found == nonce => Ok(()),
        _ => Err(desynced()),
    }
}

/// Runs a query with bound values, whose row starts with the nonce.
pub(crate) fn fetch_own(
    conn: &mut PgConnection,
    query: BoundQuery,
    nonce: i64,
) -> impl Future<Output = sqlx::Result<PgRow>> {
    #[inline(never)]
    async move {
        let row = query.fetch_optional(conn).await?.ok_or_else(desynced)?;
        check(&row, nonce)?;
        Ok(row)
    }
}

/// Whether to keep statements prepared. Some poolers lose them, and a program behind such a pooler keeps none.
pub(crate) fn keeps_statements(conn: &PgConnection) -> bool {
    conn.cached_statements_size() > 0
}

/// The error for a result that belongs to another statement than the one that was sent.
pub(crate) fn desynced() -> sqlx::Error {
    sqlx::Error::Protocol(
        "the connection returned the answer to another statement: a COPY that was neither finished nor aborted, or another statement, left \
         one behind, and the connection is no longer usable"
            .to_owned(),
    )
}

/// Quotes a text as an ASCII constant. Its meaning depends neither on `standard_conforming_strings` nor on a
/// `client_encoding` that a body may have set, because escaped bytes are in the database's encoding. A decoding
/// function is not used, since its result would have its own collation.
/// <https://www.postgresql.org/docs/current/sql-syntax-lexical.html#SQL-SYNTAX-STRINGS-ESCAPE>
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 3);
    quoted.push_str("E'");
    for character in text.chars() {
        match character {
            '\\' => quoted.push_str("\\\\"),
            '\'' => quoted.push_str("''"),
            // Pass ASCII through, except NUL, which is escaped below so that the server refuses it. In the statement's
            // text, a raw NUL could be mistaken for the start of a reference to a value.
            '\x01'..='\x7f' => quoted.push(character),
            _ => {
                for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                    let _ = write!(quoted, "\\x{byte:02x}");
                }
            }
        }
    }
    quoted.push('\'');
    quoted
}

/// Like [`quote`], with the type `text`.
pub(crate) fn text(text: &str) -> String {
    format!("{}::text", quote(text))
}

/// A statement with fewer than ten parameters, whose types the server can infer.
#[derive(Debug)]
pub(crate) struct Template {
    pub(crate) sql: String,
    /// The name for PREPARE. It is a hash of the text, because behind a pooler the session may contain statements that
    /// another program prepared.
    name: String,
}

impl Template {
    pub(crate) fn new(sql: String) -> Self {
        let mut hasher = DefaultHasher::new();
        sql.hash(&mut hasher);
        let name = format!("idem_{:016x}", hasher.finish());
        Self { sql, name }
    }

    /// The name under which it is prepared.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The statement with these constants in place of its parameters.
    pub(crate) fn with(&self, constants: &[String]) -> String {
        substitute(&self.sql, constants)
    }
}

/// Replaces the parameters `$1` to `$9` with these constants.
fn substitute(sql: &str, constants: &[String]) -> String {
    let mut parts = sql.split('$');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let mut rest = part.chars();
        let position = rest.next().and_then(|digit| digit.to_digit(10));
        let constant = position.and_then(|position| constants.get((position as usize).checked_sub(1)?));
        match constant {
            Some(constant) => text.extend([constant, rest.as_str()]),
            None => text.extend(["$", part]),
        }
    }
    text
}

/// Runs a query as plain text, with these constants in place of its parameters. A query with bound values takes two
/// round trips, and outside a transaction a pooler may send them to different sessions.
pub(crate) async fn fetch(conn: &mut PgConnection, sql: &str, constants: &[String]) -> sqlx::Result<Vec<PgRow>> {
    conn.fetch_all(sqlx::raw_sql(AssertSqlSafe(substitute(sql, constants))))
        .await
}

/// Like [`fetch`], but decodes the rows.
pub(crate) async fn rows<T>(conn: &mut PgConnection, sql: &str, constants: &[String]) -> sqlx::Result<Vec<T>>
where
    T: for<'r> FromRow<'r, PgRow>,
{
    fetch(conn, sql, constants).await?.iter().map(T::from_row).collect()
}

/// Like [`rows`], for the only row.
pub(crate) async fn row<T>(conn: &mut PgConnection, sql: &str, constants: &[String]) -> sqlx::Result<T>
where
    T: for<'r> FromRow<'r, PgRow>,
{
    rows(conn, sql, constants).await?.pop().ok_or(sqlx::Error::RowNotFound)
}

/// Like [`rows`], for the only column.
pub(crate) async fn scalars<T>(conn: &mut PgConnection, sql: &str, constants: &[String]) -> sqlx::Result<Vec<T>>
where
    (T,): for<'r> FromRow<'r, PgRow>,
{
    let rows = rows::<(T,)>(conn, sql, constants).await?;
    Ok(rows.into_iter().map(|(value,)| value).collect())
}

/// Like [`rows`], for the only value.
pub(crate) async fn scalar<T>(conn: &mut PgConnection, sql: &str, constants: &[String]) -> sqlx::Result<T>
where
    (T,): for<'r> FromRow<'r, PgRow>,
{
    Ok(row::<(T,)>(conn, sql, constants).await?.0)
}

/// Whether the server lacks a statement that was prepared (`invalid_sql_statement_name`), or has one that was not
/// (`duplicate_prepared_statement`).
pub(crate) fn is_disagreement(error: &sqlx::Error) -> bool {
    matches!(code(error).as_deref(), Some("26000" | "42P05"))
}

pub(crate) fn disagrees(result: &QueryResult) -> bool {
    result.error.as_ref().is_some_and(is_disagreement)
}

/// The SQLSTATE of an error of the server.
pub(crate) fn code(error: &sqlx::Error) -> Option<std::borrow::Cow<'_, str>> {
    error.as_database_error()?.code()
}

/// Converts a count, which is never negative.
pub(crate) fn count(count: i64) -> u64 {
    u64::try_from(count).unwrap_or_default()
}

pub(crate) async fn run(conn: &mut PgConnection, sql: String) -> sqlx::Result<u64> {
    let done = sqlx::raw_sql(AssertSqlSafe(sql)).execute(conn).await?;
    Ok(done.rows_affected())
}
