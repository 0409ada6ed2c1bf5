//! How portable statements are spelled and run on SQLite.

use futures_util::future::BoxFuture;
use sqlx::sqlite::{SqliteQueryResult, SqliteRow};
use sqlx::{AssertSqlSafe, Executor as _, Row as _, Sqlite, SqliteConnection};

use crate::backend::query::{Parameters, Query, QueryResult, Row};
use crate::backend::side_queries::SideQueries as _;
use crate::backend::syntax::Syntax;

impl Query for Sqlite {
    const SYNTAX: &Syntax = &Syntax {
        quote: |text| format!("'{}'", text.replace('\'', "''")),
        bytes: |bytes| format!("x'{}'", hex::encode(bytes)),
        now: "CAST((julianday('now') - 2440587.5) * 86400000 AS integer)",
        timestamp: "strftime('%Y-%m-%d %H:%M:%f', 'now')",
        // The transaction already has the only write lock.
        for_update: "",
        headers: Self::HEADERS,
        no_table: "",
        or_update: |key| format!("ON CONFLICT ({key}) DO UPDATE SET"),
        returning: |columns, _, _| format!("RETURNING {columns}"),
        parameter: |_| "?".to_owned(),
        after_reading: "",
        committed: str::to_owned,
        #[cfg(feature = "effects")]
        begin_reading: "BEGIN",
        #[cfg(feature = "effects")]
        count_changes: Some("SELECT total_changes()"),
        tables: &crate::backend::tables::SQLITE,
        opens_transaction: false,
        settings: None,
        is_embedded: true,
        store: "SELECT file, '', 0 FROM pragma_database_list WHERE name = 'main'",
        cluster: None,
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    fn query_with<'a>(
        conn: &'a mut SqliteConnection,
        sql: String,
        parameters: Option<Parameters<'a>>,
    ) -> BoxFuture<'a, sqlx::Result<QueryResult>> {
        let stream = if let Some((values, number)) = parameters {
            let query = sqlx::query(AssertSqlSafe(sql));
            let query = values.iter().fold(query, |query, bytes| query.bind(*bytes));
            conn.fetch_many(query.bind(number))
        } else {
            conn.fetch_many(sqlx::raw_sql(AssertSqlSafe(sql)))
        };
        QueryResult::collect(stream, SqliteQueryResult::rows_affected)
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
