//! Checks the tables for attempts, dead letters, effects, the outbox, the inbox and finished messages.

use crate::backend::Backend;
use crate::backend::inbox_layout::Layout;
use crate::backend::inspect::{Purpose, Tables};
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::backend::tables::{INBOX_TABLE, OUTBOX, OUTBOX_TABLES, SENT, SIDE_TABLES, SideTable};
use crate::features::reach;
use crate::registry::handlers;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::{Finding, Severity};

pub(crate) const RIGHTS: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];

/// Checks the tables for attempts, dead letters, effects and the inbox, and also those of the outbox if `outbox` is
/// given. Returns which of them are missing, and which are readable.
pub(crate) async fn examine<DB: Backend>(
    conn: &mut DB::Connection,
    outbox: Option<Purpose>,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<Tables> {
    // A `Purpose` says, for the findings, which features use a table and whether this program needs it.
    let handler = handlers().find(|handler| handler.needs_side_tables());
    let letters = Purpose {
        users: "attempts, dead letters and effects",
        option: "--letters",
        is_needed: handler.is_some(),
    };
    let mut all: Vec<(&SideTable, Purpose)> = SIDE_TABLES.iter().map(|table| (table, letters)).collect();
    if let Some(purpose) = outbox {
        for table in OUTBOX_TABLES {
            // The table of leases serves both dead letters and the outbox. Check it once, for dead letters if a handler
            // needs those, and otherwise for the outbox.
            match all.iter_mut().find(|(known, _)| known.name == table.name) {
                Some(_) if letters.is_needed => {}
                Some(shared) => shared.1 = purpose,
                None => all.push((table, purpose)),
            }
        }
    }

    // These two are optional, so nothing is reported if they are missing.
    let inbox = Purpose {
        users: "inboxes",
        option: "--inbox",
        is_needed: false,
    };
    all.push((&INBOX_TABLE, inbox));
    let finished = Purpose {
        users: "services with `keep_finished`",
        option: "--finished",
        is_needed: false,
    };
    all.push((&FINISHED_TABLE, finished));

    let wanted: Vec<&SideTable> = all.iter().map(|(table, _)| *table).collect();
    let existing = reach::existing::<DB>(conn, &wanted).await?;
    let exists = |table: &SideTable| existing.iter().any(|name| name == table.name);
    let (found, missing): (Vec<&SideTable>, Vec<&SideTable>) = wanted.into_iter().partition(|table| exists(table));
    let mut tables = Tables {
        readable: Vec::new(),
        missing: missing.iter().map(|table| table.name).collect(),
    };

    let are_sound = are_sound::<DB>(conn, &found).await?;
    if !are_sound {
        match Layout::read::<DB>(conn).await.map(Layout::finding) {
            Ok(Some(upgrade)) => {
                findings.push(upgrade);
                all.retain(|(table, _)| table.name != INBOX_TABLE.name);
            }
            Err(error) if !codes::is_denied(&error) => return Err(error),
            // A user who may not read the inbox gets a finding about that below.
            _ => {}
        }
    }
    for (table, purpose) in all {
        if !exists(table) {
            continue;
        }
        findings.extend(DB::examine_engine(conn, table.name).await?);
        if are_sound || examine_access::<DB>(conn, table, purpose, findings).await? {
            tables.readable.push(table.name);
        }
    }

    if let Some((handler, missing)) = handler.zip(tables.missing_of(SIDE_TABLES)) {
        findings.push(Finding::error(
            "side-tables",
            format!(
                "the handler `{}` ({}:{}) has `attempts` or an effect, but {missing} cannot be found, so its failures and calls cannot be recorded",
                handler.name, handler.file, handler.line
            ),
            "run `idem::migrate(&pool)`; or `idem migrate --letters`; or, if the tables exist, give this user access to them",
        ));
    }
    Ok(tables)
}

/// Whether [`examine_access`] would find nothing wrong with any of these tables. That takes two round trips for all of
/// them, whereas finding out what is wrong takes six for each.
async fn are_sound<DB: Backend>(conn: &mut DB::Connection, tables: &[&SideTable]) -> sqlx::Result<bool> {
    if tables.is_empty() {
        return Ok(true);
    }
    let mut statements = Vec::new();
    for table in tables {
        statements.push(table.probe());
        if DB::GRANTEE.is_some() {
            let column = any_column::<DB>(table);
            let rights = needed_rights(table).iter();
            statements.extend(rights.map(|right| test_of_right(right, table.name, column)));
        }
    }
    match DB::query(conn, statements.join("; ")).await {
        Ok(_) => {}
        Err(error) if codes::classify(&error) == ErrorClass::Disconnected => return Err(error),
        Err(_) => return Ok(false),
    }
    let names: Vec<&str> = tables.iter().map(|table| table.name).collect();
    Ok(reach::hidden::<DB>(conn, &names).await?.is_empty())
}

/// Reports the columns, rows and rights that this user lacks in a table that exists. Returns whether it can be read.
async fn examine_access<DB: Backend>(
    conn: &mut DB::Connection,
    table: &SideTable,
    purpose: Purpose,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<bool> {
    // Select all columns. Missing rights are reported below. After any other error, report the missing columns, or fail
    // if none is missing.
    let mut is_readable = false;
    match DB::query(conn, table.probe()).await {
        Ok(_) => is_readable = true,
        Err(error) if codes::is_denied(&error) => {}
        Err(error) => findings.push(columns::<DB>(conn, table, purpose).await.ok_or(error)?),
    }
    for mut finding in reach::hidden::<DB>(conn, &[table.name]).await? {
        // Rows that this user cannot see, for example because of row-level security, are only a warning if this
        // program does not need the table. A program that only publishes events need not see any row.
        if !purpose.is_needed {
            finding.severity = Severity::Warning;
        }
        findings.push(finding);
    }
    let column = any_column::<DB>(table);
    findings.extend(rights::<DB>(conn, (table.name, column), needed_rights(table), purpose).await?);
    Ok(is_readable)
}

/// Returns the rights that idem needs on the table. The outbox's events are never updated.
fn needed_rights(table: &SideTable) -> &'static [&'static str] {
    if [OUTBOX.name, SENT.name].contains(&table.name) {
        &["SELECT", "INSERT", "DELETE"]
    } else {
        &RIGHTS
    }
}

fn any_column<DB: Backend>(table: &SideTable) -> &'static str {
    let (column, _) = table.definitions(DB::SYNTAX.tables).pop().unwrap_or_default();
    column
}

/// Returns a statement that needs one of the [`RIGHTS`] on the table `name`, and changes nothing. EXPLAIN needs the same
/// rights as the statement that it explains, however they were granted.
fn test_of_right(right: &str, name: &str, column: &str) -> String {
    match right {
        "INSERT" => format!("EXPLAIN INSERT INTO {name} ({column}) VALUES (NULL)"),
        "UPDATE" => format!("EXPLAIN UPDATE {name} SET {column} = NULL WHERE 1 = 0"),
        "DELETE" => format!("EXPLAIN DELETE FROM {name} WHERE 1 = 0"),
        _ => format!("SELECT * FROM {name} WHERE 1 = 0"),
    }
}

/// Whether the error says that a table or a column does not exist.
pub(crate) fn is_missing(error: &sqlx::Error) -> bool {
    matches!(
        codes::classify(error),
        ErrorClass::NoTable | ErrorClass::NoTableOrTransaction
    )
}

/// Probes each column of the table, and returns a finding that lists the missing ones, if there are any.
async fn columns<DB: Backend>(conn: &mut DB::Connection, table: &SideTable, purpose: Purpose) -> Option<Finding> {
    let name = table.name;
    let mut missing = Vec::new();
    let mut steps = Vec::new();
    for (column, definition) in table.definitions(DB::SYNTAX.tables) {
        let found = DB::query(conn, format!("SELECT {column} FROM {name} WHERE 1 = 0")).await;
        if found.is_err_and(|error| is_missing(&error)) {
            missing.push(column);
            steps.push(format!("`ALTER TABLE {name} ADD COLUMN {column} {definition}`"));
        }
    }
    if missing.is_empty() {
        return None;
    }

    let Purpose { users, option, .. } = purpose;
    let missing = missing.join(", ");
    let steps = steps.join(" and ");
    let what = format!("`{name}` lacks columns that {users} need: {missing}");
    let remedy = format!("{steps}; or, if the table is empty, drop it and run `idem migrate {option}`");
    Some(Finding::error("side-tables", what, remedy))
}

/// Returns a finding if the user lacks any of the `wanted` rights on the table `name`. `column` is any of its columns.
pub(crate) async fn rights<DB: Backend>(
    conn: &mut DB::Connection,
    (name, column): (&str, &str),
    wanted: &[&str],
    purpose: Purpose,
) -> sqlx::Result<Option<Finding>> {
    // `grantee` is the query for the user's name. A database without users has none.
    let Some(grantee) = DB::GRANTEE else { return Ok(None) };
    let mut missing = Vec::new();
    for right in RIGHTS {
        let statement = test_of_right(right, name, column);
        let is_denied = |error| codes::is_denied(&error);
        if wanted.contains(&right) && DB::query(conn, statement).await.is_err_and(is_denied) {
            missing.push(right);
        }
    }
    if missing.is_empty() {
        return Ok(None);
    }
    let row = DB::query(conn, grantee.to_owned()).await?.rows.pop();
    let missing = missing.join(", ");
    let user = row.ok_or(sqlx::Error::RowNotFound)?.text(0)?;
    let mut finding = Finding::error(
        "rights",
        format!("the user lacks {missing} on `{name}`, which {} use", purpose.users),
        format!("`GRANT {missing} ON {name} TO {user}`"),
    );
    // If this program does not need the table, it may belong to another program, so missing rights are only a note.
    if !purpose.is_needed {
        finding.severity = Severity::Note;
    }
    Ok(Some(finding))
}
