use serde::Serialize;
use sqlx::Pool;

use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::store::Store;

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
    /// The earlier name of `days_created`.
    #[serde(skip_serializing_if = "Option::is_none")]
    partitions_created: Option<u32>,
    /// Only with --letters or --outbox.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    side_tables: Vec<&'static str>,
    /// What is left for the operator to do.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

const RIGHTS: &str = "the right to create tables and indexes (PostgreSQL: CREATE on the schema, and to upgrade an \
    existing table, its ownership)";

pub(super) async fn run<DB: Store>(
    pool: &Pool<DB>,
    database: &Database,
    by_day: bool,
    letters: bool,
    outbox: bool,
) -> Result<Report, Failure> {
    if by_day {
        super::days::require_postgres(database)?;
    }
    let explain = database.explain(RIGHTS);
    let before = DB::shape(pool).await.map_err(|error| explain(error.into()))?;
    idem::migrate(pool).await.map_err(|error| explain(error.into()))?;
    let after = DB::shape(pool).await.map_err(|error| explain(error.into()))?;
    let columns_added: Vec<String> = if before.is_missing() {
        Vec::new()
    } else {
        let is_new = |column: &&String| !before.columns.contains(column);
        after.columns.iter().filter(is_new).cloned().collect()
    };
    let index_added = !before.is_missing() && !before.has_index && after.has_index;
    let mut added: Vec<String> = columns_added.iter().map(|name| format!("`{name}`")).collect();
    if index_added {
        added.push("the pruner's index".to_owned());
    }
    let left = idem::doctor::left_by_migrate(pool).await;
    let left = left.map_err(|error| explain(error.into()))?;
    let warnings: Vec<String> = left.iter().map(ToString::to_string).collect();
    let (table, done) = if before.is_missing() {
        ("created", "created".to_owned())
    } else if added.is_empty() {
        let state = if warnings.is_empty() {
            "up to date"
        } else {
            "needs attention"
        };
        ("unchanged", state.to_owned())
    } else {
        ("upgraded", format!("upgraded, added {}", added.join(", ")))
    };
    let mut text = format!("table `processed_messages` in {}: {done}", after.place);
    let mut days_created = None;
    if by_day {
        let created = super::days::create(database, None, None, None).await?;
        text = format!("{text}\n{}", super::days::created(created));
        days_created = Some(created);
    }
    let mut side_tables = Vec::new();
    if letters {
        let migrated = idem::DeadLetters::new(pool).migrate().await;
        migrated.map_err(|error| explain(error.into()))?;
        side_tables.extend(idem::sql::SIDE_TABLES.iter().map(|table| table.name));
    }
    if outbox {
        let migrated = idem::Outbox::new(pool).migrate().await;
        migrated.map_err(|error| explain(error.into()))?;
        let names = idem::sql::OUTBOX_TABLES.iter().map(|table| table.name);
        side_tables.retain(|name| names.clone().all(|shared| shared != *name));
        side_tables.extend(names);
    }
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
        partitions_created: days_created,
        side_tables,
        warnings,
    };
    Report::new(text, &document)
}
