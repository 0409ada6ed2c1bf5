//! Reads any table as text.

use idem_tests::Server;
use sqlx::{AssertSqlSafe, Column as _, MySql, Pool, Postgres, Row as _, Sqlite, TypeInfo as _, ValueRef as _};

use crate::program::Db;

/// A column of a row.
pub(crate) struct Cell {
    pub(crate) column: String,
    /// The value's type. On SQLite, it need not be that of the column.
    pub(crate) kind: String,
    /// `NULL`, or the value with escapes for all that is not printable ASCII.
    pub(crate) text: String,
}

pub(crate) trait Inspect: Db + Server<Db = Self> {
    /// Selects the names of the tables, without partitions.
    const TABLES: &str;

    /// Each selects some of the definition of the table `{table}`.
    const DEFINITION: [&str; 2];

    async fn rows(pool: &Pool<Self>, sql: &str) -> Vec<Vec<Cell>>;

    /// Each row's values, separated by blanks.
    async fn texts(pool: &Pool<Self>, sql: &str) -> Vec<String> {
        let text = |row: Vec<Cell>| row.into_iter().map(|cell| cell.text).collect::<Vec<_>>().join(" ");
        Self::rows(pool, sql).await.into_iter().map(text).collect()
    }
}

/// The answer to an unprepared statement is text, which `$raw` takes without decoding it.
macro_rules! rows {
    ($raw:ty) => {
        async fn rows(pool: &Pool<Self>, sql: &str) -> Vec<Vec<Cell>> {
            let rows = sqlx::raw_sql(AssertSqlSafe(sql))
                .fetch_all(pool)
                .await
                .expect(sql);
            let cell = |row: &Self::Row, at: usize| {
                let kind = row.try_get_raw(at).unwrap().type_info().name().to_owned();
                let value: Option<$raw> = row.get_unchecked(at);
                let text = value.map(|value| AsRef::<[u8]>::as_ref(&value).escape_ascii().to_string());
                Cell {
                    column: row.column(at).name().to_owned(),
                    kind,
                    text: text.unwrap_or_else(|| "NULL".to_owned()),
                }
            };
            let cells = |row: &Self::Row| (0..row.len()).map(|at| cell(row, at)).collect();
            rows.iter().map(cells).collect()
        }
    };
}

impl Inspect for Postgres {
    const TABLES: &str = "SELECT relname FROM pg_class \
        WHERE relnamespace = current_schema()::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition ORDER BY 1";
    const DEFINITION: [&str; 2] = [
        "SELECT column_name, data_type, collation_name, is_nullable, column_default, identity_generation \
         FROM information_schema.columns WHERE table_schema = current_schema() AND table_name = '{table}' ORDER BY ordinal_position",
        "SELECT pg_get_indexdef(indexrelid, 0, true) FROM pg_index WHERE indrelid = '{table}'::regclass ORDER BY 1",
    ];
    rows!(String);
}

impl Inspect for MySql {
    const TABLES: &str = "SHOW TABLES";
    const DEFINITION: [&str; 2] = [
        "SELECT column_name, column_type, character_set_name, collation_name LIKE '%_bin', is_nullable, column_default, extra \
         FROM information_schema.columns WHERE table_schema = DATABASE() AND table_name = '{table}' ORDER BY ordinal_position",
        "SELECT index_name, non_unique, column_name, sub_part FROM information_schema.statistics \
         WHERE table_schema = DATABASE() AND table_name = '{table}' ORDER BY index_name, seq_in_index",
    ];
    rows!(Vec<u8>);
}

impl Inspect for Sqlite {
    const TABLES: &str = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%' ORDER BY 1";
    const DEFINITION: [&str; 2] = [
        "SELECT name, type, \"notnull\", dflt_value, pk FROM pragma_table_info('{table}')",
        "SELECT list.name, list.\"unique\", part.name, part.coll FROM pragma_index_list('{table}') AS list, \
           pragma_index_xinfo(list.name) AS part ORDER BY list.name, part.seqno",
    ];
    rows!(Vec<u8>);
}
