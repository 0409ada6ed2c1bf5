//! Finds the one thing by which deliveries that share a transaction under `coalesce` could change each other's results
//! on SQLite: a foreign key that is checked only at COMMIT. <https://www.sqlite.org/foreignkeys.html#fk_deferred>

use sqlx::{AssertSqlSafe, SqliteConnection};

use crate::backend::group::{Hazard, Kind};

/// Reports each table that declares a deferred foreign key, in all attached databases, because that makes it unsafe for
/// deliveries to share a transaction. It searches the tables' SQL, because no pragma lists such keys.
pub(crate) async fn deferred_keys(conn: &mut SqliteConnection) -> sqlx::Result<Vec<Hazard>> {
    let databases = sqlx::query_scalar("SELECT name FROM pragma_database_list, pragma_foreign_keys WHERE foreign_keys");
    let databases: Vec<String> = databases.fetch_all(&mut *conn).await?;
    let mut hazards = Vec::new();
    for database in databases {
        let select = format!(
            r#"SELECT name FROM "{}".sqlite_master WHERE type = 'table' AND sql LIKE '%INITIALLY%DEFERRED%'"#,
            database.replace('"', r#""""#)
        );
        let tables: Vec<String> = sqlx::query_scalar(AssertSqlSafe(select)).fetch_all(&mut *conn).await?;
        hazards.extend(tables.into_iter().map(|table| Kind::DEFERRED.hazard(table)));
    }
    Ok(hazards)
}

/// Reports if a handler set `PRAGMA defer_foreign_keys`. That lasts until the end of the transaction, and so affects
/// the other deliveries that share it.
pub(crate) async fn deferred_by_body(conn: &mut SqliteConnection) -> sqlx::Result<Option<Hazard>> {
    let select = sqlx::query_scalar("SELECT * FROM pragma_defer_foreign_keys");
    let is_deferred: bool = select.fetch_one(conn).await?;
    if !is_deferred {
        return Ok(None);
    }
    Ok(Some(Kind::DEFERRED.hazard("PRAGMA defer_foreign_keys")))
}
