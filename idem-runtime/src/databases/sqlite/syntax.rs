//! How portable statements are spelled and run on SQLite.

use futures_util::future::BoxFuture;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, Sqlite, SqliteConnection};

use crate::backend::query::{Query, QueryResult, Row};
use crate::backend::script::Script;
use crate::backend::side_queries::SideQueries as _;
#[cfg(feature = "outbox")]
use crate::backend::statement::{Columns, Statement, Value, Values};
use crate::backend::syntax::Syntax;
use crate::databases::sqlite::send::send;

impl Query for Sqlite {
    const SYNTAX: &Syntax = &Syntax {
        quote: |text| format!("'{}'", text.replace('\'', "''")),
        bytes: |bytes| format!("x'{}'", hex::encode(bytes)),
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
        before_poll: "",
        as_number: "",
        #[cfg(feature = "effects")]
        begin_reading: "BEGIN",
        #[cfg(feature = "effects")]
        by_key: crate::backend::syntax::ByKey::PLAIN,
        #[cfg(feature = "effects")]
        no_bytes: "NULL",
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
        server: None,
        #[cfg(feature = "outbox")]
        insert,
        #[cfg(feature = "outbox")]
        reads_earlier_columns: false,
        #[cfg(feature = "outbox")]
        as_uuid: "",
        #[cfg(feature = "outbox")]
        through_gate: |_, value| value.to_owned(),
    };

    fn send(conn: &mut SqliteConnection, script: Script) -> BoxFuture<'_, sqlx::Result<QueryResult>> {
        Box::pin(send(conn, script))
    }
}

/// Returns an INSERT of these rows. The columns' expressions are written only once, because SQLite compiles each copy.
#[cfg(feature = "outbox")]
fn insert(into: &str, rows: Vec<Vec<Value>>, columns: Columns<'_>) -> Statement {
    let width = rows.first().map_or(0, Vec::len);
    let names: Vec<String> = (1..=width).map(|number| format!("column{number}")).collect();
    let columns = columns(0, &names);

    let mut values = Values::default();
    let mut list = Vec::new();
    for row in rows {
        let references: Vec<String> = row.into_iter().map(|value| values.bind(value)).collect();
        list.push(references.join(", "));
    }
    // Without the WHERE, an upsert clause would be read as part of a join.
    let text = format!(
        "INSERT INTO {into} SELECT {columns} FROM (VALUES ({})) WHERE true",
        list.join("), (")
    );
    values.insert(text, list.len() == 1)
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
