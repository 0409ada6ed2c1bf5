use std::collections::BTreeMap;

use idem::error::LetterError;
use idem::failures::State;
use idem::retention::Retain;
use sqlx::Pool;

use super::letters::Letters;
use crate::args::{FilterArgs, Moment, WindowArgs};
use crate::database::Database;
use crate::failure::Failure;
use crate::store::Store;

/// Counts the letters that are past their window, for `prune --dry-run`.
pub(crate) async fn expired<DB: Store>(
    pool: &Pool<DB>,
    database: &Database,
    windows: &WindowArgs,
) -> Result<u64, Failure> {
    let letters = Letters::open(pool, database, "SELECT on idem_dead_letters").await?;
    // A consumer's last window counts.
    let windows: BTreeMap<_, _> = windows.letter_window.iter().cloned().collect();
    let mut expired = 0;
    for (consumer, retain) in windows {
        let Retain::For(window) = retain else { continue };
        let filter = letters.filter(&FilterArgs {
            consumer: Some(consumer),
            before: Some(Moment::ago(window)),
            ..FilterArgs::default()
        });
        for state in [State::Dead, State::Waiting, State::Archived] {
            let due = filter.clone().state(state);
            let due = if state == State::Archived { due } else { due.settled() };
            expired += match letters.table.count(&due).await {
                Err(idem::Error::Letter(LetterError::NoTables(_))) => return Ok(0),
                count => count.map_err(letters.explain())?,
            };
        }
    }
    Ok(expired)
}
