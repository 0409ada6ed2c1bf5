//! Detects several tables with the same name on the search path, where a statement could use the wrong one.

use crate::backend::Backend;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::{Finding, Report};

/// Fails if a claims table exists more than once.
pub(crate) async fn check<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, step: Step) -> Result<(), Error> {
    for name in ["processed_messages", "processed_messages_by_day"] {
        let tables = tables(guard, name).await.map_err(Error::database(step))?;
        if tables.len() > 1 {
            return Err(unfit(Finding::two_tables(&tables, DB::PRUNING.greatest)));
        }
    }
    Ok(())
}

/// Returns a finding if the archive table exists more than once.
pub(crate) async fn archives<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> sqlx::Result<Option<Finding>> {
    let tables = tables(guard, "processed_messages_archive").await?;
    Ok(Finding::two_archives(&tables, DB::PRUNING.archive_columns))
}

/// Wraps a finding in [`Error::Unfit`].
pub(crate) fn unfit(finding: Finding) -> Error {
    Error::Unfit {
        report: Report::new(vec![finding]),
        source: Cause::unfit(),
    }
}

/// Lists the tables with this name on the search path.
///
/// The lookup's error is nested inside `Ok`, so that the guard keeps the connection, whose state is still known. Only
/// cancellation closes it.
async fn tables<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, name: &str) -> sqlx::Result<Vec<String>> {
    let lookup = guard.run(|conn| async { Ok::<_, sqlx::Error>(DB::tables_on_path(conn, name).await) });
    lookup.await?
}
