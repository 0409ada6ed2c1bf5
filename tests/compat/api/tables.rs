//! The tables' columns and indexes, as `idem schema` prints them for programs with migrations of their own.

use crate::command_line::idem;
use crate::snapshot::{Promises, assert_kept};

#[test]
fn p17_the_tables_still_have_every_column_and_index_of_the_last_release() {
    let mut today = Promises::new();
    for database in ["postgres", "mysql", "sqlite"] {
        for part in ["--service", "--inbox"] {
            let output = idem().args(["schema", part, "--database", database]).output().unwrap();
            today.extend(promises(database, idem_tests::examples::succeeded(&output)));
        }
    }
    assert!(
        today.contains("postgres, idem_inbox: payload bytea NOT NULL"),
        "{today:#?}"
    );
    // The inbox's second version has renamed two columns, and changed an index. The suite `released_service` tests that migration.
    let renamed = |promise: &String| promise.replace("is_started", "is_fresh").replace("leased_by", "owner");
    today.extend(Vec::from_iter(today.iter().map(renamed)));
    let as_released = |promise: &String| promise.replace("(list, lane, not_before, id)", "(lane, is_fresh, id)");
    today.extend(Vec::from_iter(today.iter().map(as_released)));
    assert_kept("tables.txt", &today);
}

/// Each line within a CREATE TABLE, and each CREATE INDEX.
fn promises(database: &str, sql: &str) -> Vec<String> {
    let mut promises = Vec::new();
    let mut table = None;
    for line in sql.lines() {
        let (code, _comment) = line.split_once("--").unwrap_or((line, ""));
        let words: Vec<&str> = code.split_whitespace().collect();
        let definition = words.join(" ");
        let definition = definition.trim_end_matches([',', ';']);
        match (words.as_slice(), table) {
            ([], _) => {}
            (["CREATE", "TABLE", .., name, "("], _) => table = Some(*name),
            ([first, ..], Some(_)) if first.starts_with(')') => table = None,
            (_, Some(table)) => promises.push(format!("{database}, {table}: {definition}")),
            (["CREATE", "INDEX", ..], None) => promises.push(format!("{database}: {definition}")),
            (_, None) => {}
        }
    }
    promises
}
