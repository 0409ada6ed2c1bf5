//! How portable statements are spelled and run on PostgreSQL.

use futures_util::future::BoxFuture;
use sqlx::postgres::{PgRow, PgValueFormat};
use sqlx::{PgConnection, PgPool, Postgres, Row as _, SqlStr, ValueRef as _};

use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::side_queries::SideQueries as _;
use crate::backend::statement::{Statement, has_references};
use crate::backend::syntax::Syntax;
use crate::databases::postgres::bound;
use crate::databases::postgres::data::stage;
use crate::databases::postgres::query::{query, quote};
#[cfg(feature = "effects")]
use crate::databases::postgres::seek;
use crate::util::sqlx_internals::detached::start;
use crate::util::sqlx_internals::nesting;

/// Configures one of the library's own transactions. It sets a lock timeout, because PostgreSQL waits forever by
/// default, and the encoding, because sqlx only reads UTF-8.
pub(crate) const BOUND: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) \
    || set_config('client_encoding', 'UTF8', true) IS NULL";

/// A marker at which the statements are split into separate packets, right after BEGIN. Users' data is then sent
/// between the two, inside the transaction. The transaction holds no lock and no snapshot until the second packet,
/// which also commits it.
const PAUSE: &str = "\0pause\0";

impl Query for Postgres {
    const SYNTAX: &Syntax = &Syntax {
        quote,
        fingerprint: |bytes| format!("decode('{}', 'hex')", hex::encode(bytes)),
        now: "floor(date_part('epoch', clock_timestamp()) * 1000)::int8",
        #[cfg(feature = "outbox")]
        soon: "(date_part('epoch',now())*1000)::int8+1",
        timestamp: "clock_timestamp()",
        for_update: "FOR UPDATE",
        headers: Self::HEADERS,
        no_table: "",
        or_update: |key| format!("ON CONFLICT ({key}) DO UPDATE SET"),
        returning: |columns, _, _| format!("RETURNING {columns}"),
        reading: str::to_owned,
        committed: |statement| {
            let pause = if has_references(statement) { PAUSE } else { "" };
            format!("BEGIN ISOLATION LEVEL READ COMMITTED; {BOUND}; {pause}{statement}; COMMIT")
        },
        poll: |writes, select| {
            // A queue's statistics are always out of date, so the planner would scan the table. Without `jit = off`, it
            // would then compile the scans that it cannot avoid.
            const BY_INDEX: &str = "SET LOCAL enable_seqscan=off; SET LOCAL jit=off";
            match writes {
                "" => format!("{BY_INDEX}; {select}"),
                _ => format!(
                    "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout=2000; {BY_INDEX}; {writes}{select}; COMMIT"
                ),
            }
        },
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
        as_uuid: "::pg_catalog.uuid",
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    fn run_bound(conn: &mut PgConnection, statement: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(bound::execute(conn, statement))
    }

    fn writes_at_once(conn: &PgConnection, pool: &PgPool) -> bool {
        bound::writes_at_once(conn, pool)
    }

    fn commit_write(
        conn: &mut PgConnection,
        statement: Statement,
        pool: Option<PgPool>,
    ) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(async move {
            bound::write(conn, statement, pool.as_ref()).await?;
            Ok(QueryResult::default())
        })
    }

    fn query_all(conn: &mut PgConnection, mut sql: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(async move {
            if !sql.values.is_empty() && !sql.has_data() {
                sql.text = sql.text.replace(PAUSE, "");
            }
            let is_armed = sql.text.contains(PAUSE);
            let mut guard = RollBackOnDrop { conn, is_armed };
            let result = send(guard.conn, &sql).await;
            // Disarm the guard after a database error too, because the caller rolls back in that case.
            if matches!(result, Ok(_) | Err(sqlx::Error::Database(_))) {
                guard.is_armed = false;
            }
            result
        })
    }
}

/// Sends the statements in one packet for each part between [`PAUSE`] markers. If a part contains users' data, that
/// data is first stored in session settings, from which the part reads it.
async fn send(conn: &mut PgConnection, statements: &Statement) -> sqlx::Result<QueryResult> {
    let mut all = QueryResult::default();
    for packet in statements.text.split(PAUSE) {
        let packet = if has_references(packet) {
            stage(conn, packet, &statements.values).await?
        } else {
            packet.to_owned()
        };
        let follows_begin = packet.starts_with("BEGIN") && packet.contains(';');
        let result = query(conn, packet).await;
        if let Some(error) = result.error {
            return Err(error);
        }
        // The server ends the answer to each statement, whether or not it has rows.
        all.is_cut_short |= follows_begin && result.done.len() == 1;
        all.changed += result.done.iter().sum::<u64>();
        for row in result.rows {
            all.add_row(row);
        }
    }
    Ok(all)
}

/// Rolls back if the future is dropped at a [`PAUSE`]. sqlx does not know of that transaction, and a connection that
/// the caller owns cannot be closed, so the caller's next writes would otherwise never commit.
struct RollBackOnDrop<'c> {
    conn: &'c mut PgConnection,
    is_armed: bool,
}

impl Drop for RollBackOnDrop<'_> {
    fn drop(&mut self) {
        if self.is_armed {
            // Send the ROLLBACK through `begin`, the only call of sqlx that queues a statement behind unanswered ones.
            // That call fails on a connection that sends BEGIN with its claims, where sqlx always counts an open
            // transaction, but such a connection is closed anyway.
            let rollback = SqlStr::from_static("ROLLBACK");
            start(nesting::begin::<Postgres>(self.conn, Some(rollback)));
        }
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
