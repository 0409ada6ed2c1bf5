//! Prunes old jobs. A job records the plan and the progress of an operator's replay or drop of many dead letters.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::syntax::one_of;
use crate::backend::tables::SideTable;
use crate::backend::tables::optional::{JOB_LETTERS, JOBS};
use crate::error::Error;
use crate::features::dead_letters::queries::read_all;
use crate::features::pruning::Context;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The version of the row layout in which this release stores jobs, which are operators' bulk replays and bulk drops of
/// dead letters.
pub(crate) const VERSION: i64 = 1;

/// How long the record of a bulk replay or a bulk drop is kept after it last made progress.
const KEPT_FOR: Duration = Duration::from_hours(30 * 24);

/// Deletes the jobs (operators' bulk replays and drops) that have made no progress for `KEPT_FOR`. Stops without an
/// error if their optional tables cannot be used.
pub(crate) async fn prune<DB: Backend>(run: &Context<'_, DB>, pruned: &Pruned) -> Result<(), Error> {
    // Returns the numbers that a statement selects, or `None` if its table cannot be used.
    let execute = |table: &'static SideTable, statement: String| async move {
        let mut guard = ConnectionGuard::acquire(run.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, table, &statement).await?;
        result.map(|result| read_all(&result, |row| row.number(0))).transpose()
    };

    let now = DB::SYNTAX.now;
    let kept = KEPT_FOR.as_millis();
    let old = format!("SELECT id FROM idem_jobs WHERE version = {VERSION} AND seen_at < {now} - {kept}");
    for job in execute(&JOBS, old).await?.unwrap_or_default() {
        let of_job = format!("FROM idem_job_letters WHERE job = {job}");

        // Delete the job's list of dead letters in chunks, and the job itself last, so that a later run can resume.
        loop {
            let letters = execute(&JOB_LETTERS, format!("SELECT letter {of_job} LIMIT 500")).await?;
            let Some(letters) = letters else { return Ok(()) };
            if letters.is_empty() {
                break;
            }
            let delete = format!("DELETE {of_job} AND {}", one_of("letter", letters));
            if execute(&JOB_LETTERS, delete).await?.is_none() {
                return Ok(());
            }
            run.end_chunk(pruned).await;
        }
        execute(&JOBS, format!("DELETE FROM idem_jobs WHERE id = {job}")).await?;
    }
    Ok(())
}
