//! Creates and upgrades the tables on SQLite, and records their format.

use sqlx::{AssertSqlSafe, SqlSafeStr, Sqlite, SqliteConnection, Transaction};

use crate::backend::query::Query as _;
use crate::backend::schema::{Record, Schema};
use crate::databases::sqlite::found::found;
use crate::features::format::FORMAT;
use crate::operating::retention::index;
use crate::operating::schema::sql;
use crate::util::finding::table::SELECT_COLUMNS;
use crate::util::sqlx_internals::nesting;

impl Schema for Sqlite {
    const BEFORE_CREATE: &str = "";
    const AFTER_READING_FORMAT: Option<&str> = None;

    async fn probe_claims(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        sqlx::raw_sql(SELECT_COLUMNS).execute(&mut *conn).await?;
        let index = index::OF_CLAIMS.on_sqlite(conn).await?;
        if !index.exists {
            return Err(sqlx::Error::RowNotFound);
        }
        Ok(())
    }

    /// Creates the table of claims, or adds the columns and the index that it lacks. It looks for each column before
    /// adding it, because SQLite has no "IF NOT EXISTS" for that. BEGIN IMMEDIATE keeps other processes out meanwhile.
    async fn upgrade_claims(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        let is_outermost = nesting::depth::<Sqlite>(conn) == 0;
        let begin = if is_outermost {
            Some(SqlSafeStr::into_sql_str("BEGIN IMMEDIATE"))
        } else {
            None
        };
        let mut transaction: Transaction<'_, Sqlite> = Transaction::begin(conn, begin).await?;
        // Look for the table in all attached databases first. Creating another one in `main` would hide the existing
        // claims.
        let database = found(&mut transaction, "processed_messages").await?;
        let database = database.into_iter().next();

        // Choose a name for the pruner's index that is not taken. `put_into` writes it into a statement.
        let index = index::OF_CLAIMS.on_sqlite(&mut transaction).await?;
        if database.is_none() {
            sqlx::raw_sql(AssertSqlSafe(index.put_into(sql::SQLITE)))
                .execute(&mut *transaction)
                .await?;
        }
        for statement in sql::SQLITE_UPGRADE.split_inclusive(";\n") {
            // For an `ALTER TABLE processed_messages ADD COLUMN`, take the column's name, to skip the statement if the
            // column exists. Other statements always run.
            let column = if statement.starts_with("ALTER") {
                statement.split_whitespace().nth(5)
            } else {
                None
            };
            let is_there: bool =
                sqlx::query_scalar("SELECT count(*) > 0 FROM pragma_table_info('processed_messages') WHERE name = ?")
                    .bind(column)
                    .fetch_one(&mut *transaction)
                    .await?;
            if !is_there {
                // Qualify the index's name with the table's database. SQLite would otherwise create the index in the
                // first database.
                let statement = match &database {
                    Some(database) => statement.replace("EXISTS ", &format!("EXISTS {database}.")),
                    None => statement.to_owned(),
                };
                sqlx::raw_sql(AssertSqlSafe(index.put_into(&statement)))
                    .execute(&mut *transaction)
                    .await?;
            }
        }
        transaction.commit().await
    }

    async fn alter_table(conn: &mut SqliteConnection, statements: &str) -> sqlx::Result<()> {
        let begin = SqlSafeStr::into_sql_str("BEGIN IMMEDIATE");
        let mut transaction: Transaction<'_, Sqlite> = Transaction::begin(conn, Some(begin)).await?;
        if let Err(error) = sqlx::raw_sql(AssertSqlSafe(statements))
            .execute(&mut *transaction)
            .await
        {
            transaction.rollback().await?;
            return Err(error);
        }
        transaction.commit().await
    }

    async fn locate_format(conn: &mut SqliteConnection) -> sqlx::Result<Record> {
        let databases = found(conn, "processed_messages").await?;
        let database = databases.first().map_or("main", String::as_str);
        Ok(Record::Found(format!("{database}.idem_format"), None))
    }

    fn may_record_format(_: &str, _: bool) -> String {
        "SELECT 1".to_owned()
    }

    async fn record_format(conn: &mut SqliteConnection, table: &str, create: Option<String>) -> sqlx::Result<()> {
        let create = create.map_or_default(|create| create + "; ");
        let statements = format!("{create}INSERT INTO {table} (version) VALUES ({FORMAT}) ON CONFLICT DO NOTHING");
        Self::query(conn, statements).await.map(drop)
    }
}
