//! Creates or upgrades the table of claims while consumers run.

use sqlx::mysql::MySqlDatabaseError;
use sqlx::{AssertSqlSafe, MySqlConnection, SqlSafeStr};

use crate::schema::patience::Patience;
use crate::schema::sql;

/// Names every column that the library uses, and the index.
const PROBE: &str = "SELECT consumer, message_id, processed_at, version, fingerprint, result, repeats \
        FROM processed_messages FORCE INDEX (processed_messages_processed_at) WHERE 1 = 0";

/// Fails if the table of claims is missing or out of date.
pub(crate) async fn probe(conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
    sqlx::raw_sql(PROBE).execute(conn).await.map(drop)
}

/// Limits the session's waits for locks to a second. Its own limits are kept in variables meanwhile.
const BOUND: &str = "SET @idem_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 1, \
    @idem_row_wait = @@SESSION.innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = 1";

const UNBOUND: &str = "SET SESSION lock_wait_timeout = @idem_lock_wait, SESSION innodb_lock_wait_timeout = @idem_row_wait, \
    @idem_lock_wait = NULL, @idem_row_wait = NULL";

/// MySQL has no "IF NOT EXISTS" for adding a column or an index, and another process may add it meanwhile.
pub(crate) async fn migrate(conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
    sqlx::raw_sql(BOUND).execute(&mut *conn).await?;
    let done = change(conn).await;
    let unbound = sqlx::raw_sql(UNBOUND).execute(conn).await;
    done.and(unbound.map(drop))
}

/// Tries the statements once, and waits only briefly for their locks.
pub(crate) async fn run_briefly(conn: &mut MySqlConnection, statements: String) -> Result<(), sqlx::Error> {
    sqlx::raw_sql(BOUND).execute(&mut *conn).await?;
    let done = sqlx::raw_sql(AssertSqlSafe(statements)).execute(&mut *conn).await;
    let unbound = sqlx::raw_sql(UNBOUND).execute(conn).await;
    done.and(unbound).map(drop)
}

async fn change(conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
    let mut patience = Patience::new();
    for statement in [sql::MYSQL]
        .into_iter()
        .chain(sql::MYSQL_UPGRADE.split_inclusive(";\n"))
    {
        loop {
            let done = sqlx::raw_sql(statement.into_sql_str()).execute(&mut *conn).await;
            match done {
                Ok(_) => break,
                Err(error) if is_there(&error) => break,
                Err(error) if patience.allows(&error).await => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Duplicate column name, duplicate key name.
fn is_there(error: &sqlx::Error) -> bool {
    error
        .as_database_error()
        .and_then(|error| error.try_downcast_ref::<MySqlDatabaseError>())
        .is_some_and(|error| matches!(error.number(), 1060 | 1061))
}
