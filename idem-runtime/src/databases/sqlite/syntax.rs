//! How portable statements are spelled and run on SQLite.

use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use sqlx::sqlite::SqliteRow;
use sqlx::{AssertSqlSafe, Either, Executor as _, Row as _, Sqlite, SqliteConnection};

use crate::backend::data;
use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::side_queries::SideQueries as _;
use crate::backend::syntax::Syntax;

impl Query for Sqlite {
    const SYNTAX: &Syntax = &Syntax {
        quote: |text| format!("'{}'", text.replace('\'', "''")),
        fingerprint: |bytes| format!("x'{}'", hex::encode(bytes)),
        now: "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
        #[cfg(feature = "outbox")]
        soon: "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
        timestamp: "strftime('%Y-%m-%d %H:%M:%f', 'now')",
        // SQLite has no FOR UPDATE and needs none, because the transaction already holds the only write lock.
        for_update: "",
        headers: Self::HEADERS,
        no_table: "",
        or_update: |key| format!("ON CONFLICT ({key}) DO UPDATE SET"),
        returning: |columns, _, _| format!("RETURNING {columns}"),
        reading: str::to_owned,
        committed: str::to_owned,
        poll: |writes, select| format!("{writes}{select}"),
        #[cfg(feature = "effects")]
        begin_reading: "BEGIN",
        #[cfg(feature = "effects")]
        count_changes: Some("SELECT total_changes()"),
        tables: &crate::backend::tables::SQLITE,
        opens_transaction: false,
        settings: None,
        #[cfg(feature = "declarations")]
        brief_settings: None,
        is_embedded: true,
        store: "SELECT file, '', 0 FROM pragma_database_list WHERE name = 'main'",
        cluster: None,
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    /// Runs one or more statements, and returns their rows and how many rows they changed. Users' data that is marked
    /// in `sql` is taken out and bound as parameters, which SQLite accepts for several statements at once.
    fn query(conn: &mut SqliteConnection, sql: String) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(async move {
            let mut values = Vec::new();
            let sql = data::take(&sql, |value| {
                values.push(value);
                "?".to_owned()
            })?;
            let mut query = sqlx::query(AssertSqlSafe(sql)).persistent(false);
            for value in values {
                query = if value.is_text {
                    query.bind(String::from_utf8_lossy(&value.bytes).into_owned())
                } else {
                    query.bind(value.bytes)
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
        })
    }
}

impl Row for SqliteRow {
    fn optional_number(&self, column: usize) -> sqlx::Result<Option<i64>> {
        self.try_get_unchecked(column)
    }

    fn optional_text(&self, column: usize) -> sqlx::Result<Option<String>> {
        self.try_get_unchecked(column)
    }

    fn optional_bytes(&self, column: usize) -> sqlx::Result<Option<Vec<u8>>> {
        self.try_get_unchecked(column)
    }
}
