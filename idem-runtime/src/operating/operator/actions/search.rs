//! Searches dead letters, waiting messages and events for a text. No index can help, so only the newest rows are read.

use crate::backend::Backend;
use crate::backend::letters::{ID_HEADER, has_header};
use crate::backend::statement::Values;
use crate::backend::syntax::Syntax;
use crate::backend::tables::{INBOX_TABLE, LETTERS, OUTBOX, SENT, SideTable};
use crate::error::Error;
use crate::features::dead_letters::queries::read_all;
use crate::operating::operator::actions::Actions;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// Where [`Actions::mentions`] looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// Matches only a dead letter's whole message id, and an event's whole key.
    Ids,
    /// Also matches anywhere in payloads, and in the headers of dead letters and waiting messages.
    Contents,
}

/// The rows that mention a text, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mentions {
    /// The ids of dead letters that are not archived.
    pub letters: Vec<i64>,
    /// Positions in the inbox.
    pub waiting: Vec<i64>,
    /// Positions in the outbox.
    pub events: Vec<i64>,
    /// Positions among the copies of sent events.
    pub sent: Vec<i64>,
}

impl Mentions {
    /// How many of each table's newest rows are searched.
    pub const ROWS: u32 = 10_000;
    /// How many of each payload's first bytes are searched.
    pub const BYTES: u32 = 16 << 10;
    /// The most rows that are returned for each table.
    pub const MOST: u32 = 20;
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Searches for a text, byte for byte and within the bounds of [`Mentions`]. It skips tables that are missing or
    /// unreadable, and does not inflate compressed payloads.
    pub async fn mentions(&self, text: &str, scope: Scope) -> Result<Mentions, Error> {
        let sql = DB::SYNTAX;
        let mut values = Values::default();
        let text = values.text(text);
        let has_id = has_header(sql, ID_HEADER, &text);
        let of_letters = or_within(sql, scope, has_id, &text, &["headers", "payload", "corrected"]);
        let of_letters = format!("state <> 'archived' AND ({of_letters})");
        let of_inbox = or_within(sql, scope, "1 = 0".to_owned(), &text, &["headers", "payload"]);
        let of_events = or_within(sql, scope, format!("aggregateid = {text}"), &text, &["payload"]);
        Ok(Mentions {
            letters: self.newest(&LETTERS, LETTERS.name, "id", &of_letters, &values).await?,
            waiting: self
                .newest(&INBOX_TABLE, INBOX_TABLE.name, "id", &of_inbox, &values)
                .await?,
            // Search `outbox` only if idem's table of sent events exists too. Without it, `outbox` may belong to
            // another program.
            events: self.newest(&SENT, OUTBOX.name, "position", &of_events, &values).await?,
            sent: self.newest(&SENT, SENT.name, "position", &of_events, &values).await?,
        })
    }

    /// Returns the `key` column of the matching rows among the newest rows of `table`. Finds nothing if the table
    /// `needed` is missing, or the user may not run the query.
    pub(super) async fn newest(
        &self,
        needed: &SideTable,
        table: &str,
        key: &str,
        condition: &str,
        values: &Values,
    ) -> Result<Vec<i64>, Error> {
        let select = format!(
            "SELECT {key} FROM {table} WHERE {key} > coalesce((SELECT {key} FROM {table} ORDER BY {key} DESC LIMIT 1 OFFSET {}), 0) \
             AND ({condition}) ORDER BY {key} DESC LIMIT {}",
            Mentions::ROWS,
            Mentions::MOST
        );
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, needed, values.clone().statement(select)).await?;
        read_all(&result.unwrap_or_default(), |row| row.number(0))
    }
}

/// Widens a condition to the rows that have the text in one of these columns, if the scope allows.
fn or_within(sql: &Syntax, scope: Scope, condition: String, text: &str, columns: &[&str]) -> String {
    if scope != Scope::Contents {
        return condition;
    }
    columns.iter().fold(condition, |condition, column| {
        let start = format!("substr({column}, 1, {})", Mentions::BYTES);
        format!("{condition} OR {}", sql.headers.contains(&start, text))
    })
}
