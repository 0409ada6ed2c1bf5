//! How portable statements are spelled and run on MySQL and MariaDB.

use futures_util::future::BoxFuture;
use sqlx::mysql::{MySqlQueryResult, MySqlRow};
use sqlx::{MySql, MySqlConnection, Row as _};

use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::side_queries::SideQueries as _;
#[cfg(feature = "outbox")]
use crate::backend::statement::{Columns, Values};
use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::Syntax;
use crate::databases::mysql::data;
use crate::databases::mysql::inbox::without_index_names;
use crate::databases::mysql::query::{self, TRANSACTION_IN_PROGRESS, constant, has_number};

/// The start of a statement that fails in an open transaction. It keeps the library's own statements from committing what
/// someone has left on the connection, without a ROLLBACK that would count as a failure in the server's statistics.
const REFUSE_OPEN: &str = "SET TRANSACTION";

const BEGIN: &str = "ISOLATION LEVEL READ COMMITTED; START TRANSACTION";
const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";
const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";

/// MariaDB's `ER_CHECKREAD`: a row has changed since the statement's snapshot.
const RECORD_CHANGED: u16 = 1020;

/// After this many repeats, that error goes to the caller, for whom it is a transient conflict.
const MOST_REPEATS: usize = 32;

impl Query for MySql {
    const SYNTAX: &Syntax = &Syntax {
        quote: |text| constant(text.as_bytes()),
        fingerprint: |bytes| constant(bytes),
        now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) DIV 1000)",
        #[cfg(feature = "outbox")]
        soon: "UNIX_TIMESTAMP()*1000+999",
        timestamp: "CURRENT_TIMESTAMP(6)",
        for_update: "FOR UPDATE",
        headers: Self::HEADERS,
        no_table: "FROM DUAL",
        or_update: |_| "ON DUPLICATE KEY UPDATE".to_owned(),
        returning: |columns, table, row| format!("; SELECT {columns} FROM {table} WHERE {row} AND ROW_COUNT() > 0"),
        reading: |queries| format!("{REFUSE_OPEN} READ WRITE; {queries}; {COMMIT}"),
        committed: |statement| format!("{REFUSE_OPEN} {BEGIN}; {statement}; {COMMIT}"),
        poll: |writes, select| match writes {
            "" => Self::SYNTAX.read(select),
            _ => (Self::SYNTAX.committed)(&format!("{writes}{select}")),
        },
        #[cfg(feature = "effects")]
        begin_reading: "START TRANSACTION READ ONLY",
        #[cfg(feature = "effects")]
        by_key: crate::backend::syntax::ByKey::PLAIN,
        #[cfg(feature = "effects")]
        no_bytes: "NULL",
        #[cfg(feature = "effects")]
        count_changes: None,
        tables: &crate::backend::tables::MYSQL,
        opens_transaction: true,
        settings: None,
        #[cfg(feature = "declarations")]
        brief_settings: None,
        is_embedded: false,
        store: "SELECT DATABASE(), DATABASE(), 0",
        cluster: None,
        server: Some("SELECT CONCAT_WS(' ', @@hostname, @@port)"),
        #[cfg(feature = "outbox")]
        insert,
        #[cfg(feature = "outbox")]
        as_uuid: "",
        #[cfg(feature = "outbox")]
        through_gate,
    };

    /// The statement does not stay prepared, since it would keep its database.
    fn run_bound(conn: &mut MySqlConnection, statement: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(async move {
            let (text, values) = statement.into_positional();
            let mut query = sqlx::query(sqlx::AssertSqlSafe(text)).persistent(false);
            for value in values {
                query = match value {
                    Value::Number(number) => query.bind(number),
                    Value::Key(text) | Value::Text(text) => query.bind(text.map(String::into_bytes)),
                    Value::Bytes(bytes) => query.bind(bytes),
                    _ => query,
                };
            }
            Ok(QueryResult {
                changed: query.execute(conn).await?.rows_affected(),
                ..QueryResult::default()
            })
        })
    }

    fn query_all(conn: &mut MySqlConnection, sql: Statement) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(async move {
            let unhinted = without_index_names(&sql.text).map(|text| sql.clone().wrap(|_| text));
            let mut result = send(conn, sql).await;

            // A program's own migration may have given the inbox's indexes other names (ER_KEY_DOES_NOT_EXITS).
            // Statements that name those indexes are rolled back first, and are safe to repeat.
            if let Some(unhinted) = unhinted
                && result.error.as_ref().is_some_and(|error| has_number(error, 1176))
            {
                result = send(conn, unhinted).await;
            }
            if let Some(error) = result.error {
                return Err(error);
            }
            let mut all = QueryResult {
                changed: result.done.iter().map(MySqlQueryResult::rows_affected).sum(),
                ..QueryResult::default()
            };
            for row in result.rows {
                all.add_row(row);
            }
            Ok(all)
        })
    }
}

/// Sends the statements. If their first one refuses an open transaction, rolls that back and sends them again.
///
/// With `innodb_snapshot_isolation`, MariaDB fails a statement that has a subquery and then meets a row that another
/// transaction has just committed, even at READ COMMITTED. Other databases read that row again, so a whole transaction is
/// sent again here. Each such failure means that another transaction has succeeded.
async fn send(conn: &mut MySqlConnection, statements: Statement) -> query::QueryResult {
    if !statements.text.starts_with(REFUSE_OPEN) {
        return data::query(conn, statements).await;
    }
    let has_failed_with =
        |result: &query::QueryResult, number| result.error.as_ref().is_some_and(|error| has_number(error, number));
    let after_rollback = || statements.clone().wrap(|text| format!("{ROLLBACK}; {text}"));
    let mut result = data::query(conn, statements.clone()).await;
    if has_failed_with(&result, TRANSACTION_IN_PROGRESS) && result.done.is_empty() {
        result = data::query(conn, after_rollback()).await;
    }
    for _ in 0..MOST_REPEATS {
        if !has_failed_with(&result, RECORD_CHANGED) || !is_one_transaction(&statements.text) {
            break;
        }
        result = data::query(conn, after_rollback()).await;
    }
    result
}

/// Whether the statements are one transaction at READ COMMITTED, of which a failure therefore leaves nothing.
fn is_one_transaction(statements: &str) -> bool {
    let body = statements.strip_prefix(&format!("{REFUSE_OPEN} {BEGIN}"));
    let body = body.and_then(|body| body.strip_suffix(COMMIT));
    body.is_some_and(|body| !body.contains("COMMIT"))
}

/// Returns an INSERT that lists these rows.
#[cfg(feature = "outbox")]
fn insert(into: &str, rows: Vec<Vec<Value>>, columns: Columns<'_>) -> Statement {
    let mut values = Values::default();
    let mut list = Vec::new();
    for (number, row) in rows.into_iter().enumerate() {
        let references: Vec<String> = row.into_iter().map(|value| values.bind(value)).collect();
        list.push(format!("({})", columns(number, &references)));
    }
    Statement {
        is_fixed: list.len() == 1,
        ..values.statement(format!("INSERT INTO {into} VALUES {}", list.join(", ")))
    }
}

impl Row for MySqlRow {
    fn optional_number(&self, column: usize) -> sqlx::Result<Option<i64>> {
        self.try_get_unchecked(column)
    }

    fn optional_text(&self, column: usize) -> sqlx::Result<Option<String>> {
        self.try_get_unchecked(column)
    }

    fn optional_bytes(&self, column: usize) -> sqlx::Result<Option<Vec<u8>>> {
        self.try_get_unchecked(column)
    }
}

/// Returns an SQL expression that evaluates to `value`, and takes a shared lock on one of the two rows (gates) of
/// `idem_outbox_gates` until the transaction ends. The relay tests these locks to see whether an open transaction may
/// still commit an event with a low position. Writers switch rows every 250 ms, so each row is free now and then.
#[cfg(feature = "outbox")]
pub(crate) fn through_gate(schema: &str, value: &str) -> String {
    let gate = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() / 250 % 2;
    // COALESCE still gives the value if the row of `idem_outbox_gates` is missing. No lock is taken then, which is
    // safe: the relay cannot lock that row either, and so keeps assuming that a writer holds it.
    format!("COALESCE((SELECT {value} FROM {schema}idem_outbox_gates WHERE gate = {gate} LOCK IN SHARE MODE), {value})")
}
