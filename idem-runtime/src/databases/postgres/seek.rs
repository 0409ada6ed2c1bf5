//! Finds rows through their table's primary key, whatever the planner knows about the table.
//!
//! The server keeps the plan of a prepared statement until the table is analyzed again. If it was small then, that plan reads the
//! whole table, and if it was just pruned, any index will do. So these statements ask for the key's order, and join each row to a
//! series. The series has one row, but the planner cannot see that, and assumes a thousand. Any other plan would have to sort them.

#[cfg(feature = "effects")]
use crate::backend::syntax::KeyedTable;

const SERIES: &str = "pg_catalog.generate_series(1, (SELECT 1))";

/// Returns a subquery for the row that meets `condition`, and has this value in `column`. The condition has to fix the key's
/// earlier columns. The subquery is named like its table.
pub(super) fn row(table: &str, condition: &str, column: &str, value: &str) -> String {
    // With `=`, the planner would know that there is nothing to sort. A range selects no hash partition, but `= ANY` does.
    format!(
        "(SELECT {table}.* FROM {table}, {SERIES} WHERE {condition} AND {column} BETWEEN {value} AND {value} \
         AND {column} = ANY (ARRAY[{value}]) ORDER BY {column} LIMIT 1) AS {table}"
    )
}

/// Like [`row`], for the rows with any value in `column`.
#[cfg(feature = "effects")]
pub(super) fn rows(table: &str, condition: &str, column: &str) -> String {
    format!("(SELECT {table}.* FROM {table}, {SERIES} WHERE {condition} ORDER BY {column}) AS {table}")
}

/// Returns a statement that updates the [`rows`] which meet this condition. It has to fix all but the key's last column.
///
/// An UPDATE cannot ask for an order, so this locks the rows and inserts them again, which always conflicts.
#[cfg(feature = "effects")]
pub(super) fn update(table: &KeyedTable, changes: &str, condition: &str) -> String {
    let KeyedTable { name, key, required } = table;
    let columns = required.join(", ");
    let rows = rows(name, condition, key.rsplit(", ").next().unwrap_or(key));
    format!(
        "INSERT INTO {name} ({columns}) SELECT {columns} FROM {rows} FOR UPDATE ON CONFLICT ({key}) DO UPDATE SET {changes}"
    )
}
