//! Keeps claims for as long as a copy of their message may wait in the inbox.

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::tables::INBOX_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::reach;
use crate::registry::windows::Windows;

/// Lengthens the windows by the age of the inbox's oldest row. That row may be a duplicate of any claim that existed when
/// it arrived. A pruner that cannot read an existing inbox fails.
pub(super) async fn windows<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
) -> Result<Windows, Error> {
    let sql = DB::SYNTAX;
    let failed = |error| Error::database(Step::Prune)(error);
    let found = autonomous::send_or(guard, (sql.committed)(&INBOX_TABLE.find(sql)), failed).await?;
    if found.rows.is_empty() {
        return Ok(windows.clone());
    }
    reach::check(guard, &[INBOX_TABLE.name], Step::Prune).await?;
    let select = format!("SELECT {} - min(waits_from) FROM idem_inbox", sql.now);
    let rows = autonomous::send_or(guard, (sql.committed)(&select), Error::at_inbox)
        .await?
        .rows;
    let age = rows.first().map_or(Ok(0), |row| row.number(0)).map_err(failed)?;
    Ok(windows.lengthened(span(age)))
}
