//! Records the format of the tables, if that is possible without disturbing anyone.

use crate::database::dialect::Backend;
use crate::database::level;
use crate::database::portable::run::ask;
use crate::database::which::{Kind, Which};
use crate::fault::{self, Fault};
use crate::format::{FORMAT, Record};
use crate::schema::patience::Patience;

/// Reads the record. On a cluster, another node that creates the table just then aborts the statement.
pub(crate) async fn read<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Record> {
    let mut patience = Patience::new();
    loop {
        match Record::read::<DB>(conn).await {
            Err(error) if fault::of(&error) == Fault::Conflict && patience.allows(&error).await => {}
            record => return record,
        }
    }
}

/// Adds this release's format to a record that lacks it. Nothing depends on the record, so only a broken connection is
/// an error. If the database refuses, or another process is doing the same, the next `migrate` looks again.
pub(crate) async fn raise<DB: Backend>(conn: &mut DB::Connection, record: Record) -> sqlx::Result<()> {
    let (table, is_missing) = match record {
        // In the caller's transaction, DDL commits on MySQL, and a refusal aborts on PostgreSQL.
        _ if level::depth::<DB>(conn) > 0 => return Ok(()),
        Record::Missing(table) => (table, true),
        Record::Found(table, format) if format < Some(FORMAT) => (table, false),
        Record::Found(..) | Record::Unreadable => return Ok(()),
    };
    match write::<DB>(conn, &table, is_missing).await {
        Err(error) if fault::of(&error) == Fault::Disconnected => Err(error),
        _ => Ok(()),
    }
}

async fn write<DB: Backend>(conn: &mut DB::Connection, table: &str, is_missing: bool) -> sqlx::Result<()> {
    let sql = DB::KIND;
    if ask(DB::which(conn), may_write(sql, table, is_missing))
        .await?
        .rows
        .is_empty()
    {
        return Ok(());
    }
    let mut statements = Vec::new();
    if sql == Kind::Postgres {
        statements.push("SELECT set_config('lock_timeout', '1s', true)".to_owned());
    }
    if is_missing {
        let engine = if sql == Kind::MySql { " ENGINE = InnoDB" } else { "" };
        statements.push(format!(
            "CREATE TABLE IF NOT EXISTS {table} (version integer NOT NULL PRIMARY KEY){engine}"
        ));
    }
    statements.push(match sql {
        Kind::MySql => {
            format!("INSERT IGNORE INTO {table} (version) VALUES ({FORMAT}); COMMIT AND NO CHAIN NO RELEASE")
        }
        Kind::Postgres | Kind::Sqlite => {
            format!("INSERT INTO {table} (version) VALUES ({FORMAT}) ON CONFLICT DO NOTHING")
        }
    });
    let statements = statements.join("; ");
    match DB::which(conn) {
        #[cfg(feature = "mysql")]
        Which::MySql(conn) => crate::schema::mysql::run_briefly(conn, statements).await,
        conn => ask(conn, statements).await.map(drop),
    }
}

/// A statement that returns no row if it is clear beforehand that the record must not be written.
fn may_write(sql: Kind, table: &str, is_missing: bool) -> String {
    match sql {
        // A refusal would be in the server's log after every start of the program.
        Kind::Postgres => {
            let table = sql.text(table);
            let right = if is_missing {
                format!("has_schema_privilege((parse_ident({table}))[1], 'CREATE')")
            } else {
                format!("has_table_privilege({table}, 'INSERT')")
            };
            format!("SELECT 1 WHERE {right} AND current_setting('transaction_read_only') = 'off'")
        }
        // A replica accepts the writes of an administrator, and then differs from its source.
        Kind::MySql => "SELECT 1 FROM DUAL WHERE CAST(@@read_only AS BINARY) IN ('0', 'OFF')".to_owned(),
        Kind::Sqlite => "SELECT 1".to_owned(),
    }
}
