//! Finds out what messages wait for that are behind an earlier one of their key.

use std::collections::BTreeSet;
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::features::inbox::entry::{Entry, State};
use crate::features::inbox::lists::first_id_of_any;
use crate::features::inbox::statements::{id_lists, numbers, read, run_by_index};

/// Why the first row of a lane has last had to wait. Unlike its [`State`], that stays while the row is due or running.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// Its handler has asked to wait.
    Snooze,
    /// The handler with this `consumer` has an earlier message of its key.
    Handler(String),
    /// Anything else, such as a retry or a long call.
    Other,
}

impl Obstacle {
    /// Returns the obstacles of those of these rows that have waited for at least this time.
    ///
    /// # Errors
    ///
    /// If the database fails.
    pub async fn of<DB: Backend>(
        pool: &Pool<DB>,
        entries: &[Entry],
        waited: Duration,
    ) -> Result<BTreeSet<Self>, Error> {
        let select_firsts = |ids| {
            format!(
                "SELECT {} FROM idem_inbox AS l WHERE {ids} AND waits_from <= {} - {} ORDER BY l.id",
                first_id_of_any::<DB>(),
                DB::SYNTAX.now,
                waited.as_millis()
            )
        };
        let ids = entries.iter().map(|entry| entry.position);
        let selects: Vec<String> = id_lists::<DB>(ids).map(select_firsts).collect();
        let firsts = numbers(&run_by_index(pool, &selects).await?.rows)?;

        let select = |ids| format!("SELECT state, held_up_by FROM idem_inbox WHERE {ids} ORDER BY id");
        let selects: Vec<String> = id_lists::<DB>(firsts).map(select).collect();
        let rows = run_by_index(pool, &selects).await?.rows;
        Ok(read(&rows, Self::read)?.into_iter().collect())
    }

    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let state = row.optional_text(0)?.unwrap_or_default();
        Ok(match row.optional_text(1)? {
            Some(handler) if state == State::Behind.name() => Self::Handler(handler),
            _ if state == State::Snoozed.name() => Self::Snooze,
            _ => Self::Other,
        })
    }
}
