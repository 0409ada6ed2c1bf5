//! The doctor's checks on SQLite: the claims table, and what depends on it.

mod files;

use std::sync::LazyLock;
use std::time::Duration;

use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, Sqlite, SqliteConnection};

use crate::backend::group::Hazard;
use crate::backend::inspect::Inspect;
use crate::backend::transactions::Transactions as _;
use crate::databases::sqlite::found::found;
use crate::databases::sqlite::group;
use crate::databases::sqlite::inspect::files::{durability, writing};
use crate::databases::sqlite::prune::UNREADABLE;
use crate::util::finding::MIGRATE;
use crate::util::finding::table::{SELECT_COLUMNS, columns};
use crate::util::finding::{Finding, merge};

const HAS_INDEX: &str = "SELECT count(*) > 0 FROM pragma_index_list('processed_messages') AS list, pragma_index_info(list.name) AS part \
    WHERE list.origin = 'c' AND part.name = 'processed_at' AND part.seqno <= 1";

const NOW: &str = "strftime('%Y-%m-%d %H:%M:%f', 'now')";

/// The remedy for a wrong column: recreate the table, since SQLite cannot alter a column. The old times cannot be
/// trusted, so the copied claims get new ones.
static ANEW: LazyLock<String> = LazyLock::new(|| {
    let old =
        format!("(SELECT consumer, message_id, {NOW} AS processed_at, version, fingerprint, result FROM old_claims)");
    format!(
        "while no consumer runs, recreate the table and copy the claims, whose windows start again: \
         `ALTER TABLE processed_messages RENAME TO old_claims`, `idem migrate`, `{}`",
        merge(&old, "processed_messages", "max")
    )
});

/// A column of the claims table.
struct Column {
    name: String,
    /// The declared type.
    kind: String,
    /// The position in the primary key, or 0 for a column outside the key.
    key_position: i64,
    not_null: bool,
    default: String,
}

impl Column {
    fn from_row(row: &SqliteRow) -> sqlx::Result<Self> {
        Ok(Self {
            name: row.try_get(0)?,
            kind: row.try_get(1)?,
            key_position: row.try_get(2)?,
            not_null: row.try_get(3)?,
            default: row.try_get(4)?,
        })
    }
}

impl Inspect for Sqlite {
    const GRANTEE: Option<&str> = None;
    const HIDDEN_ROWS: Option<fn(&[&str]) -> String> = None;

    async fn examine_groups(conn: &mut SqliteConnection, _: Duration) -> sqlx::Result<(String, Vec<Hazard>)> {
        Ok((String::new(), group::deferred_keys(conn).await?))
    }

    /// Adds the doctor's findings about the database's settings and the table of claims. Returns whether that table
    /// exists.
    async fn examine_all(
        conn: &mut SqliteConnection,
        _: Option<Duration>,
        findings: &mut Vec<Finding>,
    ) -> sqlx::Result<bool> {
        durability(conn, findings).await?;
        let has_table = Self::examine_claims(conn, findings).await?;
        if has_table {
            if !sqlx::query_scalar::<_, bool>(HAS_INDEX).fetch_one(&mut *conn).await? {
                findings.push(Finding::no_index("(consumer, processed_at)", MIGRATE));
            }

            // Check that the table has the columns of this release, that its times can be read, and what refers to it.
            columns(Self::run(conn, SELECT_COLUMNS).await, findings)?;
            findings.extend(Self::examine_times(conn).await?);
            references(conn, findings).await?;

            // Test whether the file can be written, unless a finding already says that writes are refused.
            if findings.iter().all(|finding| finding.check != "rights") {
                writing(conn, findings).await;
            }
        }
        Ok(has_table)
    }

    /// Checks the definition of `processed_messages`, and adds what is wrong to `findings`. Returns whether that table
    /// exists and is idem's.
    async fn examine_claims(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<bool> {
        // Read the table's columns. Here and in idem's other statements, the names of its columns are not quoted,
        // because SQLite takes the quoted name of a missing column for a string.
        let select =
            "SELECT name, type, pk, \"notnull\", coalesce(dflt_value, '') FROM pragma_table_info('processed_messages')";
        let rows = sqlx::query(select).fetch_all(&mut *conn).await?;
        let columns = rows.iter().map(Column::from_row).collect::<sqlx::Result<Vec<_>>>()?;
        if columns.is_empty() {
            findings.push(Finding::no_table(""));
            return Ok(false);
        }

        // Report a temporary table, and tables of the same name in attached databases.
        search_path(conn, findings).await?;
        let views = "SELECT min(type = 'view') FROM pragma_table_list('processed_messages')";
        if sqlx::query_scalar(views).fetch_one(&mut *conn).await? {
            findings.push(Finding::view("processed_messages"));
            return Ok(false);
        }
        let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();

        // A table that lacks the basic columns belongs to another program, so further checks would only mislead.
        if let Some(foreign) = Finding::foreign(&names) {
            findings.push(foreign);
            return Ok(false);
        }

        keys_and_columns(conn, &columns, findings).await?;
        collations(conn, findings).await?;
        triggers(conn, findings).await?;
        Ok(true)
    }

    async fn examine_times(conn: &mut SqliteConnection) -> sqlx::Result<Option<Finding>> {
        let count = format!("SELECT count(*) FROM processed_messages WHERE {UNREADABLE}");
        let claims: i64 = sqlx::query_scalar(sqlx::AssertSqlSafe(count)).fetch_one(conn).await?;
        if claims == 0 {
            return Ok(None);
        }
        Ok(Some(Finding::warning(
            "columns",
            format!(
                "`processed_at` cannot be read as a date and time in {claims} of the claims, so they are never pruned"
            ),
            format!("set their time to now: `UPDATE processed_messages SET processed_at = {NOW} WHERE {UNREADABLE}`"),
        )))
    }
}

/// Checks the primary key, the other columns and the unique indexes. SQLite cannot alter a column or a key, so the
/// remedy is usually to recreate the table (`ANEW`).
async fn keys_and_columns(
    conn: &mut SqliteConnection,
    columns: &[Column],
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    let mut key = Vec::new();
    for Column {
        name,
        kind,
        key_position,
        ..
    } in columns
    {
        if *key_position > 0 {
            key.push(name.clone());
        }
        if ["consumer", "message_id"].contains(&name.as_str()) && !keeps_text(kind) {
            findings.push(Finding::error(
                "columns",
                format!("the column `{name}` has the type {kind}, which turns text into numbers: the keys `7` and `007` are the same"),
                ANEW.as_str(),
            ));
        }
    }
    other_columns(conn, columns, findings).await?;
    key.sort();
    if key != ["consumer", "message_id"] {
        findings.push(Finding::error(
            "primary-key",
            format!("the primary key is ({}), not (consumer, message_id): messages are merged, or redeliveries are not recognised", key.join(", ")),
            ANEW.as_str(),
        ));
    }
    let select =
        "SELECT name, origin FROM pragma_index_list('processed_messages') WHERE \"unique\" = 1 AND origin <> 'pk'";
    let unique: Vec<(String, String)> = sqlx::query_as(select).fetch_all(&mut *conn).await?;
    for (index, origin) in unique {
        // An index that belongs to a UNIQUE constraint (origin `u`) cannot be dropped, so the remedy is to recreate the
        // table.
        let remedy = match origin.as_str() {
            "u" => ANEW.clone(),
            _ => format!("`DROP INDEX {index}`"),
        };
        findings.push(Finding::unique(&index, remedy));
    }
    Ok(())
}

/// Whether a column of this type stores text unchanged:
/// <https://www.sqlite.org/datatype3.html#determination_of_column_affinity>
fn keeps_text(kind: &str) -> bool {
    let kind = kind.to_uppercase();
    let is_number = kind.contains("INT");
    let is_text = ["CHAR", "CLOB", "TEXT"].iter().any(|text| kind.contains(text));
    !is_number && (is_text || kind.is_empty() || kind.contains("BLOB"))
}

/// Checks the columns outside the key. SQLite cannot alter a column, so the remedy is to recreate the table (`ANEW`).
async fn other_columns(
    conn: &mut SqliteConnection,
    columns: &[Column],
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    // Find out whether the table is STRICT. The column types matter more then, because such a table refuses a value of
    // another type instead of storing it as it is.
    let select = "SELECT coalesce(max(strict), 0) FROM pragma_table_list('processed_messages') WHERE schema = 'main'";
    let is_strict: bool = sqlx::query_scalar(select).fetch_one(conn).await?;
    let mut others = Vec::new();
    for &Column {
        ref name,
        ref kind,
        key_position,
        not_null,
        ref default,
    } in columns
    {
        let is_right = match name.as_str() {
            "consumer" | "message_id" => continue,
            "processed_at" => {
                if !keeps_text(kind) {
                    findings.push(Finding::processed_at(kind, "text", ANEW.as_str()));
                } else if !is_utc(default) {
                    let default = if default.is_empty() { "missing" } else { default };
                    findings.push(Finding::warning(
                        "columns",
                        format!(
                            "the default of `processed_at` is {default}, not the date and time in UTC. Claims from \
                             another program, or from an older version of this one, may therefore have wrong times. \
                             The pruner never removes a claim whose time it cannot read, and waits twelve more hours \
                             in case a time is local"
                        ),
                        ANEW.as_str(),
                    ));
                }
                continue;
            }
            "version" => !not_null && is_number(kind),
            "fingerprint" => {
                !not_null && (!is_strict || kind.eq_ignore_ascii_case("blob") || kind.eq_ignore_ascii_case("any"))
            }
            "result" => !not_null && keeps_text(kind) && !(is_strict && kind.eq_ignore_ascii_case("blob")),
            // A claim's INSERT must be able to leave out any other column. A wrong primary key is reported elsewhere.
            _ => key_position > 0 || !not_null || !default.is_empty(),
        };
        if !is_right {
            let end = if not_null { " NOT NULL" } else { "" };
            others.push(format!("{name} {kind}{end}"));
        }
    }
    if !others.is_empty() {
        let others = others.join(", ");
        findings.push(Finding::other_columns("processed_messages", &others, ANEW.as_str()));
    }
    Ok(())
}

/// Whether a default gives the date and the time, in UTC.
fn is_utc(default: &str) -> bool {
    let default = default.to_lowercase();
    let is_whole = ["datetime(", "%h:%m"].iter().any(|part| default.contains(part));
    default.contains("current_timestamp") || default.contains("now") && is_whole && !default.contains("localtime")
}

/// Whether a column of this type compares numbers as numbers.
fn is_number(kind: &str) -> bool {
    let kind = kind.to_uppercase();
    ["INT", "NUM", "DEC"].iter().any(|number| kind.contains(number))
}

async fn collations(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let select = "SELECT part.name || ' ' || part.coll FROM pragma_index_list('processed_messages') AS list, pragma_index_xinfo(list.name) AS part \
        WHERE list.origin = 'pk' AND part.key = 1 AND upper(part.coll) <> 'BINARY'";
    let folded: Vec<String> = sqlx::query_scalar(select).fetch_all(conn).await?;
    if !folded.is_empty() {
        findings.push(Finding::error(
            "columns",
            format!(
                "keys do not compare byte by byte: {}; different messages may count as one",
                folded.join(", ")
            ),
            ANEW.as_str(),
        ));
    }
    Ok(())
}

/// Reports other tables with the same name that statements may find instead, on this connection or another.
async fn search_path(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let name = "processed_messages";
    let databases = found(conn, name).await?;
    if databases.len() > 1 {
        let tables: Vec<String> = databases.iter().map(|database| format!("{database}.{name}")).collect();
        findings.push(Finding::two_tables(&tables, "max"));
    } else if databases.first().is_some_and(|first| first == "\"temp\"") {
        findings.push(Finding::error(
            "search-path",
            format!("the table `{name}` is temporary and disappears with its connection: every redelivered message runs again"),
            format!("`DROP TABLE temp.{name}`, and then `idem migrate`"),
        ));
    }
    Ok(())
}

/// Reports the triggers on the claims table. A trigger is BEFORE unless it says otherwise:
/// <https://www.sqlite.org/lang_createtrigger.html>
async fn triggers(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let select = "SELECT name, sql FROM (SELECT * FROM sqlite_schema UNION ALL SELECT * FROM sqlite_temp_schema) \
        WHERE type = 'trigger' AND tbl_name = 'processed_messages' COLLATE NOCASE";
    let triggers: Vec<(String, String)> = sqlx::query_as(select).fetch_all(conn).await?;
    let mut before = Vec::new();
    let mut after = Vec::new();
    for (name, sql) in triggers {
        // Look only at the words before `ON table`. A trigger on DELETE cannot change or skip a new claim, so it is as
        // harmless as an AFTER trigger.
        let head = sql.to_uppercase();
        let mut head = head.split_whitespace().take_while(|word| *word != "ON");
        if head.any(|word| word == "AFTER" || word == "DELETE") {
            after.push(name);
        } else {
            before.push(name);
        }
    }
    let drop = |trigger: &str| format!("DROP TRIGGER {trigger}");
    if !before.is_empty() {
        findings.push(Finding::triggers_before("processed_messages", &before.join(", "), drop));
    }
    if !after.is_empty() {
        let after = after.join(", ");
        findings.push(Finding::triggers("processed_messages", &after, drop));
    }
    Ok(())
}

/// Reports foreign keys to the claims table. Attached databases are not searched, because foreign keys only work within
/// one database: <https://www.sqlite.org/foreignkeys.html>
async fn references(conn: &mut SqliteConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let select = "SELECT DISTINCT tables.name FROM sqlite_schema AS tables, pragma_foreign_key_list(tables.name) AS list \
        WHERE tables.type = 'table' AND list.\"table\" = 'processed_messages' COLLATE NOCASE ORDER BY 1";
    let tables: Vec<String> = sqlx::query_scalar(select).fetch_all(conn).await?;
    for table in tables {
        let remedy = format!("recreate `{table}` without the foreign key, and copy its rows");
        findings.push(Finding::reference(&table, remedy));
    }
    Ok(())
}
