//! Checks the files behind the connection: their journals, what survives a power failure, and whether they are writable.

use sqlx::error::DatabaseError;
use sqlx::{Sqlite, SqliteConnection};

use crate::backend::transactions::Transactions as _;
use crate::util::finding::Finding;

/// Checks the journal mode of each attached database. Unless the mode supports commits across files, the databases
/// commit one after the other: <https://www.sqlite.org/lang_attach.html>
async fn journals(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let select = "SELECT list.name, coalesce(list.file, ''), journal.journal_mode FROM pragma_database_list AS list, pragma_journal_mode AS journal \
        WHERE journal.schema = list.name AND list.name <> 'temp'";
    let journals: Vec<(String, String, String)> = sqlx::query_as(select).fetch_all(conn).await?;
    let has_several_files = journals.iter().filter(|(_, file, _)| !file.is_empty()).count() > 1;
    for (name, file, journal) in journals {
        if journal == "off" {
            findings.push(Finding::no_journal(&format!("`{name}`")));
        } else if journal == "memory" && !file.is_empty() {
            findings.push(Finding::lost_commits(
                format!("the journal of the database `{name}` is in memory: a process that is killed during a COMMIT leaves the file corrupt, with half of a delivery in it"),
                "connect with `.journal_mode(SqliteJournalMode::Wal)`",
            ));
        } else if journal == "wal" && name != "main" && has_several_files {
            findings.push(Finding::warning(
                "durability",
                format!("the attached database `{name}` is in WAL mode, so it commits separately from the claims. A \
                    crash between the two commits keeps a handler's writes without their claim, or the claim without \
                    the writes"),
                format!("`PRAGMA main.journal_mode = DELETE` and `PRAGMA {name}.journal_mode = DELETE`; or keep what handlers write in the database of the claims"),
            ));
        }
    }
    Ok(())
}

/// Reports the settings with which a crash may lose commits, and a connection that accepts no writes.
pub(crate) async fn durability(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let synchronous: i64 = sqlx::query_scalar("PRAGMA synchronous").fetch_one(&mut *conn).await?;
    let journal: String = sqlx::query_scalar("PRAGMA journal_mode").fetch_one(&mut *conn).await?;
    journals(conn, findings).await?;

    // 0 is OFF. 1 is NORMAL, which in WAL mode does not sync the log at each commit.
    let is_unsafe = synchronous == 0 || synchronous == 1 && journal == "wal";
    if is_unsafe {
        findings.push(Finding::lost_commits(
            format!("with `synchronous` at {synchronous} and the journal mode `{journal}`, a power failure may undo an acknowledged delivery, and its message is lost"),
            "connect with `.synchronous(SqliteSynchronous::Full)`",
        ));
    }
    let is_read_only: i64 = sqlx::query_scalar("PRAGMA query_only").fetch_one(&mut *conn).await?;
    if is_read_only != 0 {
        findings.push(Finding::error(
            "rights",
            "the connection accepts no writes",
            "`PRAGMA query_only = 0`",
        ));
    }
    Ok(())
}

/// Checks that the file can be written, with a DELETE that matches no row. SQLite reports a read-only file only when a
/// statement is about to write.
pub(crate) async fn writing(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) {
    const NOTHING: &str = "DELETE FROM processed_messages WHERE 1 = 0";
    if let Err(error) = Sqlite::run(conn, NOTHING).await
        && is_read_only(&error)
    {
        findings.push(Finding::error(
            "rights",
            "the database cannot be written: every delivery fails",
            "give the process permission to write the file and its directory, and connect without `read_only` and \
             `immutable`",
        ));
    }
}

/// Whether the error is `SQLITE_READONLY`, which is the low byte of the code: <https://www.sqlite.org/rescode.html>
fn is_read_only(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(DatabaseError::code);
    let number = code.and_then(|code| code.parse::<i32>().ok());
    number.is_some_and(|number| number & 0xff == 8)
}
