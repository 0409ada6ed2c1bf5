//! Checks the tables for attempts, dead letters, effects and the outbox.

use crate::database::dialect::Dialect;
use crate::database::portable::run::ask;
use crate::database::side_tables::{OUTBOX, OUTBOX_TABLES, SENT, SIDE_TABLES, SideTable};
use crate::database::which::Kind;
use crate::fault::{self, Fault};
use crate::finding::{Finding, Severity};
use crate::retention::registry::handlers;

/// What a group of tables is for.
#[derive(Clone, Copy)]
pub(crate) struct Purpose {
    /// What uses them, in the plural.
    users: &'static str,
    /// The option of `idem migrate` that creates them.
    option: &'static str,
    /// Whether this program is known to use them.
    is_needed: bool,
}

impl Purpose {
    #[cfg(feature = "outbox")]
    pub(crate) fn outbox(is_needed: bool) -> Self {
        Self {
            users: "the outbox and its relays",
            option: "--outbox",
            is_needed,
        }
    }
}

/// The names of tables, by what was found.
#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) readable: Vec<&'static str>,
    missing: Vec<&'static str>,
}

impl Tables {
    /// Lists those of a group that are missing, if any are.
    pub(crate) fn missing_of(&self, group: &[SideTable]) -> Option<String> {
        let missing = group.iter().filter(|table| self.missing.contains(&table.name));
        let missing: Vec<String> = missing.map(|table| format!("`{}`", table.name)).collect();
        (!missing.is_empty()).then(|| missing.join(", "))
    }
}

/// Leaves out the tables of the outbox unless they have a purpose.
pub(crate) async fn examine<DB: Dialect>(
    conn: &mut DB::Connection,
    outbox: Option<Purpose>,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<Tables> {
    let handler = handlers().find(|handler| handler.needs_side_tables());
    let letters = Purpose {
        users: "attempts, dead letters and effects",
        option: "--letters",
        is_needed: handler.is_some(),
    };
    let mut all: Vec<(&SideTable, Purpose)> = SIDE_TABLES.iter().map(|table| (table, letters)).collect();
    if let Some(purpose) = outbox {
        for table in OUTBOX_TABLES {
            // Both have the table of leases.
            match all.iter_mut().find(|(known, _)| known.name == table.name) {
                Some(_) if letters.is_needed => {}
                Some(shared) => shared.1 = purpose,
                None => all.push((table, purpose)),
            }
        }
    }
    let mut tables = Tables::default();
    for (table, purpose) in all {
        if ask(DB::which(conn), table.find(DB::KIND)).await?.rows.is_empty() {
            tables.missing.push(table.name);
            continue;
        }
        if DB::KIND == Kind::MySql {
            findings.extend(engine::<DB>(conn, table.name).await?);
        }
        match ask(DB::which(conn), table.probe()).await {
            Ok(_) => tables.readable.push(table.name),
            Err(error) if fault::is_denied(&error) => {}
            Err(error) => findings.push(columns::<DB>(conn, table, purpose).await.ok_or(error)?),
        }
        if DB::KIND != Kind::Sqlite {
            let (column, _) = table.definitions(DB::KIND).pop().unwrap_or_default();
            let wanted: &[&str] = if [OUTBOX.name, SENT.name].contains(&table.name) {
                &["SELECT", "INSERT", "DELETE"]
            } else {
                &["SELECT", "INSERT", "UPDATE", "DELETE"]
            };
            findings.extend(rights::<DB>(conn, (table.name, column), wanted, purpose).await?);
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

pub(crate) async fn engine<DB: Dialect>(conn: &mut DB::Connection, name: &str) -> sqlx::Result<Option<Finding>> {
    let select = format!(
        "SELECT engine FROM information_schema.tables \
         WHERE table_schema = DATABASE() AND table_name = '{name}' AND engine <> 'InnoDB'"
    );
    let Some(row) = ask(DB::which(conn), select).await?.rows.pop() else {
        return Ok(None);
    };
    Ok(Some(Finding::error(
        "side-tables",
        format!(
            "the engine of `{name}` is {}, so its rows do not commit and roll back with the claims, and messages may be lost",
            row.text(0)?
        ),
        format!("`ALTER TABLE {name} ENGINE = InnoDB`"),
    )))
}

async fn columns<DB: Dialect>(conn: &mut DB::Connection, table: &SideTable, purpose: Purpose) -> Option<Finding> {
    let (name, mut missing, mut steps) = (table.name, Vec::new(), Vec::new());
    for (column, definition) in table.definitions(DB::KIND) {
        let found = ask(DB::which(conn), format!("SELECT {column} FROM {name} WHERE 1 = 0")).await;
        if found.is_err_and(|error| matches!(fault::of(&error), Fault::NoTable | Fault::NoTableOrTransaction)) {
            missing.push(column);
            steps.push(format!("`ALTER TABLE {name} ADD COLUMN {column} {definition}`"));
        }
    }
    (!missing.is_empty()).then(|| {
        Finding::error(
            "side-tables",
            format!(
                "`{name}` lacks columns that {} need: {}",
                purpose.users,
                missing.join(", ")
            ),
            format!(
                "{}; or, if the table is empty, drop it and run `idem migrate {}`",
                steps.join(" and "),
                purpose.option
            ),
        )
    })
}

/// EXPLAIN needs the same rights as the statement, wherever they come from.
pub(crate) async fn rights<DB: Dialect>(
    conn: &mut DB::Connection,
    (name, column): (&str, &str),
    wanted: &[&str],
    purpose: Purpose,
) -> sqlx::Result<Option<Finding>> {
    let mut missing = Vec::new();
    for (right, statement) in [
        ("SELECT", format!("SELECT * FROM {name} WHERE 1 = 0")),
        ("INSERT", format!("EXPLAIN INSERT INTO {name} ({column}) VALUES (NULL)")),
        (
            "UPDATE",
            format!("EXPLAIN UPDATE {name} SET {column} = NULL WHERE 1 = 0"),
        ),
        ("DELETE", format!("EXPLAIN DELETE FROM {name} WHERE 1 = 0")),
    ] {
        let is_denied = |error| fault::is_denied(&error);
        if wanted.contains(&right) && ask(DB::which(conn), statement).await.is_err_and(is_denied) {
            missing.push(right);
        }
    }
    if missing.is_empty() {
        return Ok(None);
    }
    let select = if DB::KIND == Kind::MySql {
        "SELECT CONCAT(QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', 1)), '@', QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', -1)))"
    } else {
        "SELECT quote_ident(current_user)"
    };
    let row = ask(DB::which(conn), select.to_owned()).await?.rows.pop();
    let (missing, user) = (missing.join(", "), row.ok_or(sqlx::Error::RowNotFound)?.text(0)?);
    let mut finding = Finding::error(
        "rights",
        format!("the user lacks {missing} on `{name}`, which {} use", purpose.users),
        format!("`GRANT {missing} ON {name} TO {user}`"),
    );
    // The tables may be another program's.
    if !purpose.is_needed {
        finding.severity = Severity::Note;
    }
    Ok(Some(finding))
}
