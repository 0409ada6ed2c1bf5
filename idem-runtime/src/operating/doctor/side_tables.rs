//! Checks the tables for attempts, dead letters, effects, the outbox and the inbox.

use crate::backend::Backend;
use crate::backend::inspect::{Purpose, Tables};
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

    // The inbox is optional, so check it only if it exists.
    let inbox = Purpose {
        users: "inboxes",
        option: "--inbox",
        is_needed: false,
    };
    if !DB::query(conn, INBOX_TABLE.find(DB::SYNTAX)).await?.rows.is_empty() {
        all.push((&INBOX_TABLE, inbox));
    }

    let mut tables = Tables::default();
    for (table, purpose) in all {
        if DB::query(conn, table.find(DB::SYNTAX)).await?.rows.is_empty() {
            tables.missing.push(table.name);
            continue;
        }

        // Check the storage engine, and select all columns. Missing rights are reported below. After any other error,
        // report the missing columns, or fail if none is missing.
        findings.extend(DB::examine_engine(conn, table.name).await?);
        match DB::query(conn, table.probe()).await {
            Ok(_) => tables.readable.push(table.name),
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

        // Check the user's rights, for which any column will do. The outbox's events are never updated.
        let (column, _) = table.definitions(DB::SYNTAX.tables).pop().unwrap_or_default();
        let wanted: &[&str] = if [OUTBOX.name, SENT.name].contains(&table.name) {
            &["SELECT", "INSERT", "DELETE"]
        } else {
            &RIGHTS
        };
        findings.extend(rights::<DB>(conn, (table.name, column), wanted, purpose).await?);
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
///
/// It tests each right with a statement that changes nothing. EXPLAIN needs the same rights as the statement that it
/// explains, however they were granted.
pub(crate) async fn rights<DB: Backend>(
    conn: &mut DB::Connection,
    (name, column): (&str, &str),
    wanted: &[&str],
    purpose: Purpose,
) -> sqlx::Result<Option<Finding>> {
    // `grantee` is the query for the user's name. A database without users has none.
    let Some(grantee) = DB::GRANTEE else { return Ok(None) };
    let mut missing = Vec::new();
    let statements = [
        format!("SELECT * FROM {name} WHERE 1 = 0"),
        format!("EXPLAIN INSERT INTO {name} ({column}) VALUES (NULL)"),
        format!("EXPLAIN UPDATE {name} SET {column} = NULL WHERE 1 = 0"),
        format!("EXPLAIN DELETE FROM {name} WHERE 1 = 0"),
    ];
    for (right, statement) in RIGHTS.into_iter().zip(statements) {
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
