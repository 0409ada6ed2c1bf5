//! `idem schema` prints the library's statements that create its tables.

use std::collections::HashSet;

use idem::sql::{self, SideTable};
use serde::Serialize;

use crate::args::{Kind, SchemaArgs};
use crate::failure::Failure;
use crate::report::Report;
use crate::url;

#[derive(Serialize)]
struct Document<'s> {
    database: &'static str,
    sql: &'s str,
}

/// Runs `idem schema`, which prints the SQL that creates or upgrades idem's tables. `part` selects the tables. Without `kind`, the
/// URL's scheme says which database the SQL is for.
pub(super) fn run(
    kind: Option<Kind>,
    part: &SchemaArgs,
    is_upgrade: bool,
    url: Option<&str>,
) -> Result<Report, Failure> {
    let kind = match kind {
        Some(kind) => kind,
        None if url.is_none_or(|url| url.trim().is_empty()) => {
            return Err(Failure::usage("cannot tell which database the SQL is for")
                .remedy("pass `--database postgres`, `mysql` (also for MariaDB) or `sqlite`, or set DATABASE_URL"));
        }
        None => url::kind(url)?,
    };

    let sql = &if is_upgrade {
        upgrade(kind, part)
    } else {
        create(kind, part)?
    };
    Report::verbatim(
        sql,
        &Document {
            database: kind.id(),
            sql,
        },
    )
}

fn upgrade(kind: Kind, part: &SchemaArgs) -> String {
    let (claims, inbox) = match kind {
        Kind::Postgres => (sql::POSTGRES_UPGRADE, sql::POSTGRES_INBOX_UPGRADE),
        Kind::MySql => (sql::MYSQL_UPGRADE, sql::MYSQL_INBOX_UPGRADE),
        Kind::Sqlite => (sql::SQLITE_UPGRADE, sql::SQLITE_INBOX_UPGRADE),
    };
    if part.inbox {
        inbox.to_owned()
    } else {
        format!("{claims}\n{inbox}")
    }
}

fn create(kind: Kind, part: &SchemaArgs) -> Result<String, Failure> {
    // Choose this database's SQL: the table of claims, its archive, and a function for any other table.
    let (claims, archive, create): (_, _, fn(&SideTable) -> String) = match kind {
        Kind::Postgres => (sql::POSTGRES, sql::POSTGRES_ARCHIVE, SideTable::postgres),
        Kind::MySql => (sql::MYSQL, sql::MYSQL_ARCHIVE, SideTable::mysql),
        Kind::Sqlite => (sql::SQLITE, sql::SQLITE_ARCHIVE, SideTable::sqlite),
    };

    let mut statements: Vec<String> = side_tables(part).into_iter().map(create).collect();
    if part.by_day {
        if kind != Kind::Postgres {
            return Err(super::days::only_postgres(kind));
        }
        statements.push(sql::POSTGRES_BY_DAY.to_owned());
    } else if part.archive {
        statements.push(archive.to_owned());
    } else if part.service || statements.is_empty() {
        // The table of claims is the default, and comes first among a service's tables.
        statements.insert(0, claims.to_owned());
    }
    Ok(statements.join("\n"))
}

/// The selected side tables. Two features may share a table, which is then listed once.
fn side_tables(part: &SchemaArgs) -> Vec<&'static SideTable> {
    let features: [(bool, &[SideTable]); 9] = [
        (part.letters, sql::SIDE_TABLES),
        (part.outbox, sql::OUTBOX_TABLES),
        (part.inbox, &[sql::INBOX_TABLE]),
        (part.replicas, sql::REPLICA_TABLES),
        (part.history, &[sql::HISTORY_TABLE]),
        (part.jobs, sql::JOB_TABLES),
        (part.errors, &[sql::ERRORS_TABLE]),
        (part.declarations, sql::DECLARATION_TABLES),
        (part.finished, &[sql::FINISHED_TABLE]),
    ];
    let selected = features.into_iter().filter(|(is_set, _)| *is_set || part.service);
    let mut names = HashSet::new();
    let tables = selected.flat_map(|(_, tables)| tables);
    tables.filter(|table| names.insert(table.name)).collect()
}
