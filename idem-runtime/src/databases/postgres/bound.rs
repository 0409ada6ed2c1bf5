//! Runs a single [statement](crate::backend::statement) with its values as its own parameters.

use std::sync::Arc;
use std::time::Instant;

use futures_util::TryStreamExt as _;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Either, Executor as _, PgConnection, PgPool};

use crate::backend::pool::PoolState;
use crate::backend::probe::LOCK_WAIT;
use crate::backend::query::QueryResult;
#[cfg(feature = "outbox")]
use crate::backend::statement::{Columns, Values};
use crate::backend::statement::{Statement, Value, replace_references, unsupported};
use crate::databases::postgres::kept_session::KeptSession;
use crate::databases::postgres::query::{BRIEF, BoundQuery, keeps_statements, run};
use crate::util::codes::{ErrorClass, classify};

/// The condition under which a write may commit by itself. It bounds the write's waits for rows, and is false under another
/// isolation level than READ COMMITTED, or if the client may have stopped waiting for the table's lock.
const MAY_COMMIT: &str = "current_setting('transaction_isolation') = 'read committed' AND clock_timestamp() < now() + '10s' \
    AND set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '10s'), true) IS NOT NULL";

/// Runs the statement, and keeps it prepared if the connection keeps others.
pub(super) async fn execute(conn: &mut PgConnection, statement: Statement) -> sqlx::Result<QueryResult> {
    let keeps = statement.is_fixed && keeps_statements(conn);
    let text = spell(&statement, "true");
    fetch(conn, bind(text, statement.values)?.persistent(keeps)).await
}

/// Prepares and runs an [`insert`] if a transaction is open, and returns whether one was.
#[cfg(feature = "outbox")]
pub(super) async fn insert_if_open(conn: &mut PgConnection, insert: Statement) -> sqlx::Result<bool> {
    /// A statement outside a transaction begins without a transaction id. This condition is true if there is one, and
    /// otherwise assigns one, so that a second try succeeds in a transaction that had not written yet.
    const HAS_ID: &str = "(SELECT CASE WHEN pg_catalog.txid_current_if_assigned() IS NULL \
        THEN pg_catalog.txid_current() IS NULL ELSE true END)";
    let text = spell(&insert, HAS_ID);
    for _ in 0..2 {
        let query = bind(text.clone(), &insert.values)?;
        if fetch(conn, query).await?.changed > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a write may be prepared, and run outside a transaction. A pooler that loses prepared statements could send its
/// Parse and its Bind to different sessions.
pub(super) fn may_prepare(conn: &PgConnection, pool: &PgPool) -> bool {
    keeps_statements(conn) || (is_checked_for_poolers(pool) && !KeptSession::new(Some(pool)).is_abandoned())
}

/// Whether the pool still leads to where a service has checked for poolers. A pooler can have its own mode for each user and
/// database, but not for a password.
fn is_checked_for_poolers(pool: &PgPool) -> bool {
    let checked = PoolState::for_pool(pool).checked_options.lock().clone();
    let Some(Ok(checked)) = checked.map(Arc::downcast::<PgConnectOptions>) else {
        return false;
    };
    let current = pool.connect_options();
    current.get_host() == checked.get_host()
        && current.get_port() == checked.get_port()
        && current.get_socket() == checked.get_socket()
        && current.get_username() == checked.get_username()
        && current.get_database() == checked.get_database()
}

/// Runs and commits a write that has a [guard](Value::Guard).
///
/// If it can, it lets the write commit by itself, in one round trip, so that a frozen process holds no lock.
pub(super) async fn write(conn: &mut PgConnection, statement: Statement, may_prepare: bool) -> sqlx::Result<()> {
    if may_prepare {
        let text = format!(
            "WITH guard AS (SELECT {MAY_COMMIT} AS passes), change AS ({}) SELECT FROM guard WHERE passes",
            spell(&statement, "(SELECT passes FROM guard)")
        );
        if !alone(conn, text, &statement.values).await?.rows.is_empty() {
            return Ok(());
        }
    }

    run(conn, format!("BEGIN ISOLATION LEVEL READ COMMITTED; {BRIEF}")).await?;
    execute(conn, statement).await?;
    run(conn, "COMMIT".to_owned()).await?;
    Ok(())
}

/// Prepares and runs a query outside a transaction.
pub(super) async fn read_alone(conn: &mut PgConnection, query: &Statement) -> sqlx::Result<QueryResult> {
    alone(conn, spell(query, "true"), &query.values).await
}

/// Prepares and runs a statement outside a transaction.
///
/// The server locks its tables before it could set a lock timeout, and a transaction would take two more round trips. So the
/// statement has a comment by which [`unanswered`](crate::protocol::unanswered) cancels a long wait for a table.
async fn alone(conn: &mut PgConnection, text: String, values: &[Value]) -> sqlx::Result<QueryResult> {
    let started = Instant::now();
    match fetch(conn, bind(format!("/* idem: waits 10s */ {text}"), values)?).await {
        Err(error) if classify(&error) == ErrorClass::StatementTimeout && started.elapsed() >= LOCK_WAIT => {}
        result => return result,
    }

    // A cancellation does not say why. Try once more, so that callers get a lock timeout, which they know how to retry.
    run(conn, format!("BEGIN; {BRIEF}; SET LOCAL lock_timeout = 100")).await?;
    let result = fetch(conn, bind(text, values)?.persistent(false)).await?;
    run(conn, "COMMIT".to_owned()).await?;
    Ok(result)
}

/// Returns an INSERT of these rows. It has one text for a single row, and one with an array for each column.
#[cfg(feature = "outbox")]
pub(super) fn insert(into: &str, mut rows: Vec<Vec<Value>>, columns: Columns<'_>) -> Statement {
    let mut values = Values::default();
    let guard = values.bind(Value::Guard);
    if rows.len() == 1 {
        let row = rows.pop().unwrap_or_default();
        let references: Vec<String> = row.into_iter().map(|value| values.bind(value)).collect();
        let columns = columns(0, &references);
        return values.insert(format!("INSERT INTO {into} SELECT {columns} WHERE {guard}"), true);
    }

    let first = rows.first().into_iter().flatten().enumerate();
    let references: Vec<String> = first.map(|(index, value)| read(value, &format!("c{index}"))).collect();
    let mut arrays = vec![Vec::new(); references.len()];
    for row in rows {
        for (array, value) in arrays.iter_mut().zip(row) {
            array.push(value);
        }
    }
    let unnest = |(index, array)| format!("pg_catalog.unnest({}) AS c{index}", values.bind(Value::Column(array)));
    let arrays: Vec<String> = arrays.into_iter().enumerate().map(unnest).collect();
    let columns = columns(0, &references);
    let arrays = arrays.join(", ");
    let text = format!("INSERT INTO {into} SELECT {columns} FROM (SELECT {arrays}) AS rows WHERE {guard}");
    values.insert(text, true)
}

/// Returns the statement's text with PostgreSQL's parameters, and with this condition as its guard.
fn spell(statement: &Statement, guard: &str) -> String {
    replace_references(&statement.text, |index| match statement.values.get(index) {
        Some(Value::Guard) => guard.to_owned(),
        // The server refuses the statement.
        None => String::new(),
        Some(value) => read(value, &format!("${}", index + 1)),
    })
}

/// Returns the expression that reads a value from a parameter or a column. A text is sent as bytes, because a body may have
/// changed the client's encoding. The casts of a key remove the collation that `convert_from` gives it.
fn read(value: &Value, from: &str) -> String {
    match value {
        Value::Key(_) => format!("pg_catalog.convert_from({from}, 'UTF8')::pg_catalog.cstring::pg_catalog.text"),
        Value::Text(_) => format!("pg_catalog.convert_from({from}, 'UTF8')"),
        Value::Number(_) | Value::Bytes(_) | Value::Column(_) | Value::Guard => from.to_owned(),
    }
}

/// Values that are passed by value are dropped as soon as sqlx has copied them.
fn bind(text: String, values: impl IntoIterator<Item: std::borrow::Borrow<Value>>) -> sqlx::Result<BoundQuery> {
    use std::borrow::Borrow as _;

    let mut query = sqlx::query(AssertSqlSafe(text));
    for value in values {
        query = match value.borrow() {
            Value::Column(all) if matches!(all.first(), Some(Value::Number(_))) => {
                query.bind(all.iter().map(number).collect::<sqlx::Result<Vec<_>>>()?)
            }
            Value::Column(all) => query.bind(all.iter().map(bytes).collect::<sqlx::Result<Vec<_>>>()?),
            Value::Number(number) => query.bind(number),
            // The text does not use this parameter, but those behind it keep their numbers.
            Value::Guard => query.bind(None::<&[u8]>),
            value => query.bind(bytes(value)?),
        };
    }
    Ok(query)
}

fn number(value: &Value) -> sqlx::Result<Option<i64>> {
    match value {
        Value::Number(number) => Ok(*number),
        _ => Err(unsupported()),
    }
}

fn bytes(value: &Value) -> sqlx::Result<Option<&[u8]>> {
    match value {
        Value::Key(text) | Value::Text(text) => Ok(text.as_deref().map(str::as_bytes)),
        Value::Bytes(bytes) => Ok(Some(bytes)),
        _ => Err(unsupported()),
    }
}

/// Reads to the end: outside a transaction, the error of a statement's commit follows its result.
async fn fetch(conn: &mut PgConnection, query: BoundQuery) -> sqlx::Result<QueryResult> {
    let mut result = QueryResult::default();
    let mut stream = conn.fetch_many(query);
    while let Some(next) = stream.try_next().await? {
        match next {
            Either::Left(done) => result.changed += done.rows_affected(),
            Either::Right(row) => result.add_row(row),
        }
    }
    Ok(result)
}
