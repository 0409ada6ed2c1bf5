//! The session state that a body may change, and that must be restored after it.

use sqlx::{MySqlConnection, Row as _, mysql::MySqlRow};

use crate::database::mysql::answer::{ask, next_number, out_of_step};

/// The columns that follow the number of a question.
pub(crate) const FACTS: &str = "CAST(/*M!100000 @@SESSION.tx_read_only *//*!50720 @@SESSION.transaction_read_only */ AS UNSIGNED), \
     DATABASE(), CURRENT_ROLE(), CAST(@@SESSION.autocommit AS UNSIGNED), \
     CAST(ABS(TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6))) > 1000000 AS UNSIGNED)";

/// Settings state that a body may change. If it stayed changed, later statements would mean something else, or nothing.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) is_read_only: bool,
    pub(crate) database: Option<String>,
    role: Option<String>,
    pub(crate) commits_by_itself: bool,
    /// Whether `timestamp` was set, which stops the clock: a claim of a later day would be pruned as one of today's.
    is_frozen: bool,
}

impl Settings {
    /// From the columns of [`FACTS`].
    pub(crate) fn new(row: &MySqlRow) -> Result<Self, sqlx::Error> {
        let wrong = |_| out_of_step();
        Ok(Self {
            is_read_only: row.try_get::<u64, _>(1).map_err(wrong)? != 0,
            database: row.try_get(2).map_err(wrong)?,
            role: row.try_get(3).map_err(wrong)?,
            commits_by_itself: row.try_get::<u64, _>(4).map_err(wrong)? != 0,
            is_frozen: row.try_get::<u64, _>(5).map_err(wrong)? != 0,
        })
    }

    /// What qualifies the library's tables, whichever database the body has switched to.
    pub(crate) fn schema(&self) -> String {
        let database = self.database.as_deref().map(quote);
        database.map(|name| format!("{name}.")).unwrap_or_default()
    }
}

fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Restores what has changed, which is seldom anything.
pub(crate) async fn restore(conn: &mut MySqlConnection, before: &Settings, now: &Settings) -> Result<(), sqlx::Error> {
    let mut statements = Vec::new();
    if before.database != now.database
        && let Some(database) = &before.database
    {
        statements.push(format!("USE {}", quote(database)));
    }
    if before.role != now.role {
        statements.push(match &before.role {
            // Already quoted by MySQL itself; there may be several.
            Some(role) if role.contains('`') => format!("SET ROLE {role}"),
            Some(role) if role != "NONE" => format!("SET ROLE `{role}`"),
            _ => "SET ROLE NONE".to_owned(),
        });
    }
    if now.is_frozen {
        statements.push("SET SESSION timestamp = DEFAULT".to_owned());
    }
    if statements.is_empty() {
        return Ok(());
    }
    let count = statements.len();
    let number = next_number();
    let text = format!("SELECT CAST({number} AS UNSIGNED); {}", statements.join("; "));
    ask(conn, text).await.whole(number, 1 + count).map(drop)
}
