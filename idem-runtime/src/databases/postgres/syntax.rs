//! How portable statements are spelled and run on PostgreSQL.

use futures_util::future::BoxFuture;
use sqlx::postgres::{PgRow, PgValueFormat};
use sqlx::{PgConnection, PgPool, Postgres, Row as _, ValueRef as _};

use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::script::Script;
use crate::backend::side_queries::SideQueries as _;
use crate::backend::syntax::Syntax;
use crate::databases::postgres::bound;
use crate::databases::postgres::query::{BOUND, quote};
#[cfg(feature = "effects")]
use crate::databases::postgres::seek;
use crate::databases::postgres::send::send;

impl Query for Postgres {
    const SYNTAX: &Syntax = &Syntax {
        quote,
        bytes: |bytes| format!("decode('{}', 'hex')", hex::encode(bytes)),
        now: "floor(date_part('epoch', clock_timestamp()) * 1000)::int8",
        #[cfg(feature = "outbox")]
        soon: "(date_part('epoch',now())*1000)::int8+1",
        timestamp: "clock_timestamp()",
        for_update: "FOR UPDATE",
        headers: Self::HEADERS,
        no_table: "",
        or_update: |key| format!("ON CONFLICT ({key}) DO UPDATE SET"),
        returning: |columns, _, _| format!("RETURNING {columns}"),
        // A queue's statistics are always out of date, so the planner would scan the table. Without `jit = off`, it would
        // then compile the scans that it cannot avoid.
        before_poll: "SET LOCAL enable_seqscan=off; SET LOCAL jit=off; ",
        as_number: "::int",
        #[cfg(feature = "effects")]
        begin_reading: "BEGIN READ ONLY",
        #[cfg(feature = "effects")]
        by_key: crate::backend::syntax::ByKey {
            row: |table, condition, column, value| {
                format!("FROM {} WHERE true", seek::row(table, condition, column, value))
            },
            rows: |table, condition, column| format!("FROM {} WHERE true", seek::rows(table, condition, column)),
            update: seek::update,
        },
        #[cfg(feature = "effects")]
        no_bytes: "NULL::bytea",
        #[cfg(feature = "effects")]
        count_changes: None,
        tables: &crate::backend::tables::POSTGRES,
        opens_transaction: true,
        settings: Some(BOUND),
        #[cfg(feature = "declarations")]
        brief_settings: Some(crate::databases::postgres::query::BRIEF),
        is_embedded: false,
        store: "SELECT current_database() || '.' || coalesce( \
             (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = to_regclass('processed_messages')), \
             quote_ident(current_schema()), ''), \
           current_setting('search_path'), \
           has_function_privilege(to_regprocedure('pg_control_system()'), 'EXECUTE')::int::int8",
        cluster: Some("SELECT system_identifier::text FROM pg_control_system()"),
        server: None,
        #[cfg(feature = "outbox")]
        insert: bound::insert,
        #[cfg(feature = "outbox")]
        reads_earlier_columns: false,
        #[cfg(feature = "outbox")]
        as_uuid: "::pg_catalog.uuid",
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    fn send(conn: &mut PgConnection, script: Script) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(send(conn, script))
    }

    fn may_prepare(conn: &PgConnection, pool: &PgPool) -> bool {
        bound::may_prepare(conn, pool)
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
        let value = self.try_get_raw(column)?;
        if value.is_null() || value.format() == PgValueFormat::Binary {
            return self.try_get_unchecked(column);
        }
        // Decode the text here. sqlx's own decoding is several times as slow, and knows only the hex format.
        let text = value.as_bytes().map_err(sqlx::Error::Decode)?;
        let Some(digits) = text.strip_prefix(b"\\x") else {
            return unescape(text).map(Some);
        };
        let mut bytes = vec![0; digits.len() / 2];
        hex::decode_to_slice(digits, &mut bytes).map_err(|error| sqlx::Error::Decode(error.into()))?;
        Ok(Some(bytes))
    }
}

/// Decodes what PostgreSQL sends with `bytea_output = escape`:
/// <https://www.postgresql.org/docs/current/datatype-binary.html#DATATYPE-BINARY-BYTEA-ESCAPE-FORMAT>
fn unescape(text: &[u8]) -> sqlx::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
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
