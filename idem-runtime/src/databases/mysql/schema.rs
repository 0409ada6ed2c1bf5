//! Creates and upgrades the tables on MySQL and MariaDB while consumers run, and records their format.

use sqlx::mysql::MySqlDatabaseError;
use sqlx::{AssertSqlSafe, MySqlConnection};

use crate::backend::schema::{DdlRetry, Record, Schema};
use crate::features::format::FORMAT;
use crate::operating::schema::sql;
use crate::util::codes::{self, ErrorClass};

/// Fails unless the table has every column that the library uses, and the pruner's index.
const PROBE: &str = "SELECT consumer, message_id, processed_at, version, fingerprint, result, repeats \
        FROM processed_messages FORCE INDEX (processed_messages_processed_at) WHERE 1 = 0";

/// Limits the session's waits for locks to a second. Variables keep the previous limits for [`UNBOUND`].
const BOUND: &str = "SET @idem_lock_wait = @@SESSION.lock_wait_timeout, SESSION lock_wait_timeout = 1, \
    @idem_row_wait = @@SESSION.innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = 1";

const UNBOUND: &str = "SET SESSION lock_wait_timeout = @idem_lock_wait, SESSION innodb_lock_wait_timeout = @idem_row_wait, \
    @idem_lock_wait = NULL, @idem_row_wait = NULL";

impl Schema for sqlx::MySql {
    const BEFORE_CREATE: &str = "";
    // Roll back after reading the tables' format, because with `autocommit` off, even a read begins a transaction.
    const AFTER_READING_FORMAT: Option<&str> = Some("ROLLBACK AND NO CHAIN NO RELEASE");

    async fn probe_claims(conn: &mut MySqlConnection) -> sqlx::Result<()> {
        sqlx::raw_sql(PROBE).execute(conn).await.map(drop)
    }

    async fn restore_outbox_rows(conn: &mut MySqlConnection) -> sqlx::Result<()> {
        match insert_missing_gates(conn).await {
            // Leave a refusal, such as a missing right, to the doctor, which says what to run.
            Err(error) if codes::classify(&error) != ErrorClass::Disconnected => Ok(()),
            inserted => inserted,
        }
    }

    async fn upgrade_claims(conn: &mut MySqlConnection) -> sqlx::Result<()> {
        sqlx::raw_sql(BOUND).execute(&mut *conn).await?;
        let done = change(conn).await;
        let unbound = sqlx::raw_sql(UNBOUND).execute(conn).await;
        done.and(unbound.map(drop))
    }

    async fn alter_table(conn: &mut MySqlConnection, statement: &str) -> sqlx::Result<()> {
        sqlx::raw_sql(BOUND).execute(&mut *conn).await?;
        let done = alter(conn, statement).await;
        let unbound = sqlx::raw_sql(UNBOUND).execute(conn).await;
        done.and(unbound.map(drop))
    }

    async fn locate_format(_: &mut MySqlConnection) -> sqlx::Result<Record> {
        Ok(Record::Found("idem_format".to_owned(), None))
    }

    /// Checks that the server is not read-only. A replica would accept an administrator's write, and would then differ
    /// from its source.
    fn may_record_format(_: &str, _: bool) -> String {
        "SELECT 1 FROM DUAL WHERE CAST(@@read_only AS BINARY) IN ('0', 'OFF')".to_owned()
    }

    async fn record_format(conn: &mut MySqlConnection, table: &str, create: Option<String>) -> sqlx::Result<()> {
        let create = create.map_or_default(|create| create + " ENGINE = InnoDB; ");
        let statements =
            format!("{create}INSERT IGNORE INTO {table} (version) VALUES ({FORMAT}); COMMIT AND NO CHAIN NO RELEASE");
        sqlx::raw_sql(BOUND).execute(&mut *conn).await?;
        let done = sqlx::raw_sql(AssertSqlSafe(statements)).execute(&mut *conn).await;
        let unbound = sqlx::raw_sql(UNBOUND).execute(conn).await;
        done.and(unbound).map(drop)
    }
}

/// Creates the table and runs each upgrade statement. MySQL has no "IF NOT EXISTS" for adding a column or an index, so
/// an error about a duplicate name counts as success.
async fn change(conn: &mut MySqlConnection) -> sqlx::Result<()> {
    let mut retry = DdlRetry::new();
    for statement in std::iter::once(sql::MYSQL).chain(sql::MYSQL_UPGRADE.split_inclusive(";\n")) {
        while let Err(error) = sqlx::raw_sql(statement).execute(&mut *conn).await {
            if is_there(&error) {
                break;
            }
            if !retry.allows(&error).await {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// Runs an ALTER TABLE that has each clause on a line of its own. A program's own migration may have given an index another name,
/// and MySQL has no "IF EXISTS" for dropping one. So if the index is missing, the statement runs again without that clause.
async fn alter(conn: &mut MySqlConnection, statement: &str) -> sqlx::Result<()> {
    /// `ER_CANT_DROP_FIELD_OR_KEY`
    const NOTHING_TO_DROP: u16 = 1091;
    let mut lines: Vec<&str> = statement.lines().collect();
    let mut retry = DdlRetry::new();
    while let Err(error) = sqlx::raw_sql(AssertSqlSafe(lines.join("\n"))).execute(&mut *conn).await {
        let drop = lines.iter().position(|line| line.trim_start().starts_with("DROP KEY"));
        if let Some(drop) = drop.filter(|_| number(&error) == Some(NOTHING_TO_DROP)) {
            lines.remove(drop);
        } else if !retry.allows(&error).await {
            return Err(error);
        }
    }
    Ok(())
}

fn number(error: &sqlx::Error) -> Option<u16> {
    let error = error.as_database_error()?;
    error.try_downcast_ref().map(MySqlDatabaseError::number)
}

/// Whether the error reports a duplicate name of a column or of an index.
fn is_there(error: &sqlx::Error) -> bool {
    matches!(number(error), Some(1060 | 1061))
}

/// Inserts each gate of the outbox that is missing. It looks first, because an INSERT needs a right that most users lack,
/// and would wait for the relay's lock on an existing gate.
async fn insert_missing_gates(conn: &mut MySqlConnection) -> sqlx::Result<()> {
    for gate in [0, 1] {
        let select = format!("SELECT 1 FROM idem_outbox_gates WHERE gate = {gate}");
        let found = sqlx::raw_sql(AssertSqlSafe(select)).fetch_all(&mut *conn).await?;
        if found.is_empty() {
            let insert =
                format!("INSERT IGNORE INTO idem_outbox_gates VALUES ({gate}); COMMIT AND NO CHAIN NO RELEASE");
            sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut *conn).await?;
        }
    }
    Ok(())
}
