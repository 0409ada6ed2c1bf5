//! Sends a [`Script`] to SQLite.

use futures_util::TryStreamExt as _;
use sqlx::{AssertSqlSafe, Either, Executor as _, SqliteConnection};

use crate::backend::query::QueryResult;
use crate::backend::script::Script;
use crate::backend::statement::{Statement, Value, unsupported};

/// SQLite accepts parameters for several statements at once. The steps' modes need no statements, because outside a
/// transaction each statement commits by itself, and takes the only write lock meanwhile.
pub(super) async fn send(conn: &mut SqliteConnection, script: Script) -> sqlx::Result<QueryResult> {
    let statements = Statement::join(script.steps.into_iter().map(|step| step.statement));
    let is_fixed = statements.is_fixed;
    let (text, values) = statements.into_positional();
    let mut query = sqlx::query(AssertSqlSafe(text)).persistent(is_fixed);
    for value in values {
        query = match value {
            Value::Number(number) => query.bind(number),
            Value::Key(text) | Value::Text(text) => query.bind(text),
            Value::Bytes(bytes) => query.bind(bytes),
            Value::Column(_) | Value::Guard => return Err(unsupported()),
        };
    }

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
