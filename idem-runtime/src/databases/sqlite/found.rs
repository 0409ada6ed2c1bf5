//! Finds the library's tables.

use sqlx::{AssertSqlSafe, SqliteConnection};

/// The quoted names of the connection's databases that have a table of this name. Statements use the one in the first
/// database: <https://www.sqlite.org/lang_naming.html>
pub(crate) async fn found(conn: &mut SqliteConnection, name: &str) -> sqlx::Result<Vec<String>> {
    let databases: Vec<String> = sqlx::query_scalar(
        "SELECT '\"' || replace(name, '\"', '\"\"') || '\"' FROM pragma_database_list ORDER BY name <> 'temp', seq",
    )
    .fetch_all(&mut *conn)
    .await?;
    let mut found = Vec::new();
    for database in databases {
        let tables = format!(
            "SELECT count(*) > 0 FROM {database}.sqlite_master WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
        );
        let is_there = sqlx::query_scalar(AssertSqlSafe(tables)).persistent(false);
        if is_there.bind(name).fetch_one(&mut *conn).await? {
            found.push(database);
        }
    }
    Ok(found)
}
