//! How portable statements are spelled and run on PostgreSQL.

use futures_util::future::BoxFuture;
use sqlx::postgres::{PgQueryResult, PgRow};
use sqlx::{AssertSqlSafe, Executor as _, PgConnection, Postgres, Row as _};

use crate::backend::query::{Parameters, Query, QueryResult, Row};
use crate::backend::side_queries::SideQueries as _;
use crate::backend::syntax::Syntax;
use crate::postgres::query::quote;

/// Settings for one transaction. Only PostgreSQL waits for a lock forever by default, and sqlx only reads UTF-8.
pub(crate) const BOUND: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) \
    || set_config('client_encoding', 'UTF8', true) IS NULL";

impl Query for Postgres {
    const SYNTAX: &Syntax = &Syntax {
        quote,
        bytes: |bytes| format!("decode('{}', 'hex')", hex::encode(bytes)),
        now: "floor(date_part('epoch', clock_timestamp()) * 1000)::int8",
        timestamp: "clock_timestamp()",
        for_update: "FOR UPDATE",
        headers: Self::HEADERS,
        no_table: "",
        or_update: |key| format!("ON CONFLICT ({key}) DO UPDATE SET"),
        returning: |columns, _, _| format!("RETURNING {columns}"),
        parameter: |position| format!("${position}"),
        after_reading: "",
        committed: |statement| format!("BEGIN ISOLATION LEVEL READ COMMITTED; {BOUND}; {statement}; COMMIT"),
        #[cfg(feature = "effects")]
        begin_reading: "BEGIN READ ONLY",
        #[cfg(feature = "effects")]
        count_changes: None,
        tables: &crate::backend::tables::POSTGRES,
        opens_transaction: true,
        settings: Some(BOUND),
        is_embedded: false,
        store: "SELECT current_database() || '.' || coalesce( \
             (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('processed_messages')), \
             quote_ident(current_schema()), ''), \
           current_setting('search_path'), \
           has_function_privilege(to_regprocedure('pg_control_system()'), 'EXECUTE')::int::int8",
        cluster: Some("SELECT system_identifier::text FROM pg_control_system()"),
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    fn query_with<'a>(
        conn: &'a mut PgConnection,
        sql: String,
        parameters: Option<Parameters<'a>>,
    ) -> BoxFuture<'a, sqlx::Result<QueryResult>> {
        let stream = if let Some((values, number)) = parameters {
            // Poolers lose named statements.
            let query = sqlx::query(AssertSqlSafe(sql)).persistent(false);
            let query = values.iter().fold(query, |query, bytes| query.bind(*bytes));
            conn.fetch_many(query.bind(number))
        } else {
            conn.fetch_many(sqlx::raw_sql(AssertSqlSafe(sql)))
        };
        QueryResult::collect(stream, PgQueryResult::rows_affected)
    }
}

impl Row for PgRow {
    fn optional_number(&self, column: usize) -> sqlx::Result<Option<i64>> {
        self.try_get_unchecked(column)
    }

    fn optional_text(&self, column: usize) -> sqlx::Result<Option<String>> {
        self.try_get_unchecked(column)
    }

    fn optional_bytes(&self, column: usize) -> sqlx::Result<Option<Vec<u8>>> {
        self.try_get_unchecked(column)
            .or_else(|_| self.optional_text(column)?.as_deref().map(unescape).transpose())
    }
}

/// Decodes what PostgreSQL sends with `bytea_output = escape`, which sqlx cannot read:
/// <https://www.postgresql.org/docs/current/datatype-binary.html#DATATYPE-BINARY-BYTEA-ESCAPE-FORMAT>
fn unescape(text: &str) -> sqlx::Result<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    loop {
        let (byte, after) = match rest {
            [] => return Ok(bytes),
            [b'\\', b'\\', after @ ..] => (b'\\', after),
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                after @ ..,
            ] => ((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'), after),
            [b'\\', ..] => return Err(sqlx::Error::Decode("the value is not a `bytea`".into())),
            [byte, after @ ..] => (*byte, after),
        };
        bytes.push(byte);
        rest = after;
    }
}
