//! `idem migrate` creates and upgrades the tables.

use idem::Backend;
use indicatif::ProgressBar;
use serde::Serialize;
use sqlx::Pool;

use crate::args::MigrateArgs;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;

#[derive(Serialize)]
struct Document {
    /// `created`, `upgraded` or `unchanged`.
    table: &'static str,
    /// The columns that an older table lacked.
    columns_added: Vec<String>,
    index_added: bool,
    /// Only with --by-day.
    #[serde(skip_serializing_if = "Option::is_none")]
    days_created: Option<u32>,
    /// Only with --letters, --outbox, --inbox or --finished.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    side_tables: Vec<&'static str>,
    /// Only if the inbox has been upgraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    inbox_rows_converted: Option<u64>,
    /// What is left for the operator to do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

const RIGHTS: &str = "permission to create tables and indexes (PostgreSQL: CREATE on the schema, and to upgrade an \
    existing table, its ownership)";

const INBOX_RIGHTS: &str = "SELECT and UPDATE on idem_inbox, and permission to alter it (PostgreSQL: its ownership) unless your own \
    migrations have run `idem schema --upgrade --inbox`";

/// Runs `idem migrate`: creates or upgrades the table of claims, upgrades the inbox, and reports what has changed. `args` selects further
/// tables.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: MigrateArgs) -> Result<Report, Failure> {
    if args.by_day {
        super::days::require_postgres(database)?;
    }

    // Compare the table's columns and index before and after migrating. No columns before means that it was missing.
    let before = database.operator.shape().await.map_err(database.explain(RIGHTS))?;
    idem::migrate(&database.pool).await.map_err(database.explain(RIGHTS))?;
    let after = database.operator.shape().await.map_err(database.explain(RIGHTS))?;
    let columns_added: Vec<String> = if before.columns.is_empty() {
        Vec::new()
    } else {
        let is_new = |column: &&String| !before.columns.contains(column);
        after.columns.iter().filter(is_new).cloned().collect()
    };

    let index_added = !before.columns.is_empty() && !before.has_index && after.has_index;
    let mut added: Vec<String> = columns_added.iter().map(|name| format!("`{name}`")).collect();
    if index_added {
        added.push("the pruner's index".to_owned());
    }

    // Ask the doctor what `migrate` could not fix.
    let remaining_problems = idem::doctor::left_by_migrate(&database.pool).await;
    let remaining_problems = remaining_problems.map_err(database.explain(RIGHTS))?;
    let warnings: Vec<String> = remaining_problems.iter().map(ToString::to_string).collect();

    // Sum the result up twice: in one word for the JSON, and in a phrase for the text.
    let (table, done) = if before.columns.is_empty() {
        ("created", "created".to_owned())
    } else if added.is_empty() && warnings.is_empty() {
        ("unchanged", "up to date".to_owned())
    } else if added.is_empty() {
        ("unchanged", "needs attention".to_owned())
    } else {
        ("upgraded", format!("upgraded, added {}", added.join(", ")))
    };

    let mut text = format!("table `processed_messages` in {}: {done}", after.place);
    let mut days_created = None;
    if args.by_day {
        let created = super::days::create(database, None, None, None).await?;
        text = format!("{text}\n{}", super::days::created(created));
        days_created = Some(created);
    }

    // This cannot be undone, so leave it out if only other tables were asked for.
    let mut inbox_rows_converted = None;
    if args.inbox || !(args.by_day || args.letters || args.outbox || args.finished) {
        let upgraded = upgrade_inbox(&database.pool).await;
        inbox_rows_converted = upgraded.map_err(database.explain(INBOX_RIGHTS))?;
    }
    if let Some(rows) = inbox_rows_converted {
        text = format!("{text}\ntable `idem_inbox`: upgraded, rows converted: {rows}");
    }

    let side_tables = side_tables(&database.pool, args)
        .await
        .map_err(database.explain(RIGHTS))?;
    if !side_tables.is_empty() {
        text = format!("{text}\ntables `{}`: ready", side_tables.join("`, `"));
    }
    for warning in &warnings {
        text = format!("{text}\n{warning}");
    }

    let document = Document {
        table,
        columns_added,
        index_added,
        days_created,
        side_tables,
        inbox_rows_converted,
        warnings,
    };
    Report::new(text, &document)
}

/// Upgrades the inbox's table if an earlier release has created it, and returns how many rows that has converted.
async fn upgrade_inbox<DB: Backend>(pool: &Pool<DB>) -> Result<Option<u64>, idem::Error> {
    let bar = ProgressBar::no_length();
    let mut progress = |converted, total| {
        bar.set_length(total);
        bar.set_position(converted);
    };
    // All inboxes share one table, so the inbox's name does not matter here.
    let converted = idem::inbox::Queue::new(pool, "").upgrade_with(&mut progress).await;
    bar.finish_and_clear();
    converted
}

/// Creates the tables of the features that were asked for, and returns their names.
async fn side_tables<DB: Backend>(pool: &Pool<DB>, features: MigrateArgs) -> Result<Vec<&'static str>, idem::Error> {
    let mut tables = Vec::new();
    if features.letters {
        idem::DeadLetters::new(pool).migrate().await?;
        tables.extend(idem::sql::SIDE_TABLES.iter().map(|table| table.name));
    }

    if features.outbox {
        idem::Outbox::new(pool).migrate().await?;
        let names = idem::sql::OUTBOX_TABLES.iter().map(|table| table.name);
        // The outbox shares a table with the dead letters. List it only once.
        tables.retain(|name| names.clone().all(|shared| shared != *name));
        tables.extend(names);
    }

    if features.inbox {
        idem::inbox::Queue::new(pool, "").migrate().await?;
        tables.push(idem::sql::INBOX_TABLE.name);
    }

    if features.finished {
        idem::internal::FinishedMessages::new(pool).migrate().await?;
        tables.push(idem::sql::FINISHED_TABLE.name);
    }
    Ok(tables)
}
