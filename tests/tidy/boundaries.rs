//! What may be written where: the names of databases, sqlx's internals, SQL, and the sentence that opens a file.

use std::collections::BTreeSet;
use std::path::Path;

use crate::layers::DATABASES;
use crate::source::{Token, assert_none, product_code, root, sources, tree};

/// The sources of the published libraries and of the command line.
const PRODUCT: [&str; 9] = [
    "src",
    "idem-runtime/src",
    "idem-macros/src",
    "idem-consume/src",
    "idem-outbox/src",
    "idem-axum/src",
    "idem-sea-orm/src",
    "idem-console/src",
    "idem-cli/src",
];

/// A new database has to touch each shared file that names the others.
const MOST_FILES_THAT_NAME_A_DATABASE: usize = 10;

/// Runs a check on each folder of the product.
fn in_the_product(check: fn(&Path) -> Vec<String>) -> Vec<String> {
    let mut found = Vec::new();
    for folder in PRODUCT {
        let files = check(&root().join(folder));
        found.extend(files.iter().map(|file| format!("{folder}/{file}")));
    }
    found
}

fn is_name_of_a_database(identifier: &str) -> bool {
    let lower = identifier.to_lowercase();
    let has_pg = identifier.contains("Pg") || lower.split('_').any(|word| word == "pg");
    has_pg || lower.contains("mariadb") || DATABASES.iter().any(|name| lower.contains(name))
}

/// The files outside the databases' modules that name a database in an identifier or a feature, each with some of these
/// names.
fn files_that_name_a_database(src: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for (source, tokens) in product_code(src) {
        if source.module.first().is_some_and(|top| top == "databases") {
            continue;
        }
        let names = (0..tokens.len()).filter_map(|at| match &tokens[at..] {
            [key, Token::Punct('='), Token::Text(name), ..] if key.is("feature") => Some(name.as_str()),
            [Token::Word(name), ..] => Some(name.as_str()),
            _ => None,
        });
        let names: BTreeSet<&str> = names.filter(|name| is_name_of_a_database(name)).collect();
        let shown: Vec<&str> = names.into_iter().take(6).collect();
        if !shown.is_empty() {
            found.push(format!("{}: {}", source.file, shown.join(", ")));
        }
    }
    found
}

#[test]
fn few_shared_runtime_files_mention_a_specific_database() {
    let files = files_that_name_a_database(&root().join("idem-runtime/src"));
    assert!(
        (1..=MOST_FILES_THAT_NAME_A_DATABASE).contains(&files.len()),
        "{} shared files name a database, and {MOST_FILES_THAT_NAME_A_DATABASE} may:\n  {}",
        files.len(),
        files.join("\n  ")
    );
}

#[test]
fn the_database_name_check_ignores_comments_and_strings() {
    for (text, is_found) in [
        ("impl Backend for sqlx::Postgres {}", true),
        ("fn f(_: &PgPool) {}", true),
        ("fn is_mysql() {}", true),
        ("const SQLITE_BUSY: u8 = 5;", true),
        ("each! { MySqlRow }", true),
        ("#[cfg(any(feature = \"sqlite\"))] fn f() {}", true),
        ("#[cfg(test)] mod tests {} fn on_postgres() {}", true),
        ("#[cfg(not(test))] fn on_postgres() {}", true),
        ("//! Postgres\n/// MySql\nfn upgrade() {} // Sqlite", false),
        ("const NAME: &str = \"postgres\";", false),
        (
            "#[cfg(all(test, feature = \"sqlite\"))] mod tests { use sqlx::Sqlite; }",
            false,
        ),
    ] {
        let src = tree(&[
            ("lib.rs", "#[cfg(test)] mod simulation;"),
            ("simulation.rs", "use sqlx::Sqlite;"),
            ("databases/postgres.rs", "use sqlx::Postgres;"),
            ("databases/mysql/claims.rs", "use sqlx::MySql;"),
            ("shared.rs", text),
        ]);
        assert_eq!(
            files_that_name_a_database(src.path()).len(),
            usize::from(is_found),
            "{text}"
        );
    }
}

fn files_with_internals_of_sqlx(src: &Path) -> Vec<String> {
    let mut sources = sources(src);
    sources.retain(|source| source.text.contains("sqlx_core") || source.text.contains("_sqlx_savepoint_"));
    sources.into_iter().map(|source| source.file).collect()
}

/// sqlx promises neither of these names, so one file has all that a new version of sqlx can break.
#[test]
fn only_one_file_uses_the_internals_of_sqlx() {
    let mut files = in_the_product(files_with_internals_of_sqlx);
    files.retain(|file| file != "idem-runtime/src/util/sqlx_internals.rs");
    assert_none(
        "only `sqlx_internals.rs` names `sqlx_core` or `_sqlx_savepoint_`",
        &files,
    );
}

#[test]
fn the_sqlx_internals_check_finds_uses_in_paths_and_strings() {
    let src = tree(&[
        ("a.rs", "use sqlx_core::rt::sleep;"),
        ("b.rs", "const NAME: &str = \"_sqlx_savepoint_1\";"),
        ("c.rs", "use crate::sqlx_internals::sleep;"),
    ]);
    assert_eq!(files_with_internals_of_sqlx(src.path()), ["a.rs", "b.rs"]);
}

/// Whether a text begins as a statement does. Advice that quotes a statement does not, and neither does a list of rights
/// such as "SELECT and DELETE on outbox".
fn is_statement(text: &str) -> bool {
    const VERBS: &str = "SELECT INSERT UPDATE DELETE REPLACE WITH EXPLAIN PRAGMA BEGIN COMMIT ROLLBACK SAVEPOINT SET SHOW \
        CREATE ALTER DROP TRUNCATE LOCK VACUUM ANALYZE";
    let mut words = text.split([' ', '\n', ';', '(']).filter(|word| !word.is_empty());
    match (words.next(), words.next()) {
        (None, _) | (_, Some("on" | "and")) => false,
        (Some("START"), second) => second == Some("TRANSACTION"),
        (Some(first), _) => VERBS.split(' ').any(|verb| verb == first),
    }
}

/// The statements in string literals, and the uses of sqlx's functions that make a query.
fn sql(src: &Path) -> Vec<String> {
    let makes_a_query = |name: &str| name.starts_with("query") || ["raw_sql", "QueryBuilder"].contains(&name);
    let mut found = Vec::new();
    for (source, tokens) in product_code(src) {
        let mut is_in_use_of_sqlx = false;
        for at in 0..tokens.len() {
            match &tokens[..=at] {
                [.., keyword, name] if keyword.is("use") => is_in_use_of_sqlx = name.is("sqlx"),
                [.., Token::Punct(';')] => is_in_use_of_sqlx = false,
                [.., Token::Text(text)] if is_statement(text) => found.push(format!("{}: {text:.60}", source.file)),
                [.., owner, _, Token::Punct(':' | ','), Token::Word(name)]
                    if (is_in_use_of_sqlx || owner.is("sqlx")) && makes_a_query(name) =>
                {
                    found.push(format!("{}: sqlx::{name}", source.file));
                }
                _ => {}
            }
        }
    }
    found
}

#[test]
fn the_command_line_has_no_sql() {
    assert_none(
        "the command line gets its statements from the library",
        &sql(&root().join("idem-cli/src")),
    );
}

#[test]
fn the_console_has_no_sql() {
    assert_none(
        "the console gets its statements from the library",
        &sql(&root().join("idem-console/src")),
    );
}

#[test]
fn the_sql_check_distinguishes_statements_from_advice_in_error_messages() {
    for (code, is_found) in [
        ("f(\"SELECT consumer FROM processed_messages\")", true),
        ("concat!(\"SELECT \", now!())", true),
        ("format!(\"SET SESSION lock_wait_timeout = {seconds}\")", true),
        ("f(r#\"\n  UPDATE outbox SET key = ?\"#)", true),
        ("f(\"BEGIN; PRAGMA optimize\")", true),
        ("sqlx::query_scalar(text)", true),
        ("use sqlx::{Pool, raw_sql};", true),
        (
            "use sqlx::Pool; fn f(url: Url, query: &str) { url.query_pairs() }",
            false,
        ),
        ("f(\"SELECT on outbox\")", false),
        ("f(\"SELECT and UPDATE on outbox\")", false),
        ("f(\"SELECT, UPDATE and DELETE on outbox\")", false),
        ("f(\"run `DELETE FROM outbox` first\")", false),
        ("/// SELECT 1\nfn f() {}", false),
        ("#[cfg(test)] mod tests { const ALL: &str = \"SELECT 1\"; }", false),
    ] {
        let src = tree(&[("main.rs", code)]);
        assert_eq!(sql(src.path()).len(), usize::from(is_found), "{code}");
    }
}

/// A crate's root may include its documentation from another file instead.
fn files_without_a_summary(src: &Path) -> Vec<String> {
    let mut sources = sources(src);
    sources.retain(|source| {
        let is_included = source.module.is_empty() && source.text.starts_with("#![doc = include_str!");
        !source.text.starts_with("//! ") && !is_included
    });
    sources.into_iter().map(|source| source.file).collect()
}

#[test]
fn every_source_file_starts_with_a_summary_comment() {
    assert_none(
        "a file begins with a `//!` sentence",
        &in_the_product(files_without_a_summary),
    );
}

#[test]
fn the_summary_check_reports_a_file_without_a_summary_comment() {
    let src = tree(&[
        ("lib.rs", "#![doc = include_str!(\"../README.md\")]"),
        ("a.rs", "//! Does a thing."),
        ("b.rs", "/// An item.\nstruct Item;"),
        ("c.rs", "//!\n"),
    ]);
    assert_eq!(files_without_a_summary(src.path()), ["b.rs", "c.rs"]);
}
