//! Sends a [`Script`] to MySQL or MariaDB.

use sqlx::mysql::MySqlQueryResult;
use sqlx::{AssertSqlSafe, MySqlConnection};

use crate::backend::query::QueryResult;
use crate::backend::script::{Mode, Script, Step};
use crate::backend::statement::{Statement, Value, unsupported};
use crate::databases::mysql::data;
use crate::databases::mysql::inbox::without_index_names;
use crate::databases::mysql::query::{self, TRANSACTION_IN_PROGRESS};

// SET TRANSACTION fails in an open transaction. It keeps the library's own statements from committing what someone has
// left on the connection, without a ROLLBACK that would count as a failure in the server's statistics.
const READ: &str = "SET TRANSACTION READ WRITE";
const BEGIN: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION";
const COMMIT: &str = "COMMIT AND NO CHAIN NO RELEASE";
const ROLLBACK: &str = "ROLLBACK AND NO CHAIN NO RELEASE";

/// MariaDB's `ER_CHECKREAD`: a row has changed since the statement's snapshot.
const RECORD_CHANGED: u16 = 1020;
/// `ER_KEY_DOES_NOT_EXITS`
const NO_SUCH_INDEX: u16 = 1176;

/// After this many repeats, [`RECORD_CHANGED`] goes to the caller, for whom it is a transient conflict.
const MOST_REPEATS: usize = 32;

/// Joins the steps into one packet of plain text. Only an insert in the open transaction has its own parameters.
pub(super) async fn send(conn: &mut MySqlConnection, mut script: Script) -> sqlx::Result<QueryResult> {
    if let [Step { mode, statement }] = script.steps.as_mut_slice()
        && *mode == Mode::Current
        && statement.is_insert
    {
        return insert(conn, std::mem::take(statement)).await;
    }

    let modes: Vec<Mode> = script.steps.iter().map(|step| step.mode).collect();
    let packet = Statement::join(script.steps.into_iter().map(spell));
    let mut answer = repeat(conn, &packet, &modes).await;

    // A program's own migration may have given the inbox's indexes other names. Statements that name those indexes are
    // rolled back first, and are safe to repeat.
    if answer.has_failed_with(NO_SUCH_INDEX)
        && let Some(unhinted) = without_index_names(&packet.text)
    {
        answer = repeat(conn, &packet.wrap(|_| unhinted), &modes).await;
    }
    if let Some(error) = answer.error {
        return Err(error);
    }
    let mut result = QueryResult {
        changed: answer.done.iter().map(MySqlQueryResult::rows_affected).sum(),
        ..QueryResult::default()
    };
    for row in answer.rows {
        result.add_row(row);
    }
    Ok(result)
}

fn spell(Step { mode, statement }: Step) -> Statement {
    match mode {
        Mode::Current => statement,
        Mode::Read | Mode::ReadingPoll => statement.wrap(|text| format!("{READ}; {text}; {COMMIT}")),
        Mode::Own | Mode::Poll => statement.wrap(|text| format!("{BEGIN}; {text}; {COMMIT}")),
    }
}

/// Sends the packet of steps with these modes. If the first refuses an open transaction, rolls that back and sends the
/// packet again.
///
/// With `innodb_snapshot_isolation`, MariaDB fails a statement that has a subquery and then meets a row that another
/// transaction has just committed, even at READ COMMITTED. Other databases read that row again, so a packet that is one
/// transaction is sent again here. Each such failure means that another transaction has succeeded.
async fn repeat(conn: &mut MySqlConnection, packet: &Statement, modes: &[Mode]) -> query::QueryResult {
    let after_rollback = || packet.clone().wrap(|text| format!("{ROLLBACK}; {text}"));
    let mut answer = data::query(conn, packet).await;
    if modes.first() != Some(&Mode::Current)
        && answer.has_failed_with(TRANSACTION_IN_PROGRESS)
        && answer.done.is_empty()
    {
        answer = data::query(conn, after_rollback()).await;
    }
    for _ in 0..MOST_REPEATS {
        if !answer.has_failed_with(RECORD_CHANGED) || !matches!(modes, [Mode::Own | Mode::Poll]) {
            break;
        }
        answer = data::query(conn, after_rollback()).await;
    }
    answer
}

/// The statement does not stay prepared, since it would keep its database.
async fn insert(conn: &mut MySqlConnection, statement: Statement) -> sqlx::Result<QueryResult> {
    let (text, values) = statement.into_positional();
    let mut query = sqlx::query(AssertSqlSafe(text)).persistent(false);
    for value in values {
        query = match value {
            Value::Number(number) => query.bind(number),
            Value::Key(text) | Value::Text(text) => query.bind(text.map(String::into_bytes)),
            Value::Bytes(bytes) => query.bind(bytes),
            Value::Column(_) | Value::Guard => return Err(unsupported()),
        };
    }
    Ok(QueryResult {
        changed: query.execute(conn).await?.rows_affected(),
        ..QueryResult::default()
    })
}
