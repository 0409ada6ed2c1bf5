//! Stops a job (a replay or drop of many dead letters), and cancels the replays that no replayer has started yet.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::queries::select;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Recorder;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::jobs::entry::{IS_MARKED, JobState};
use crate::operating::operator::actions::jobs::run::set_outcome;
use crate::operating::operator::actions::letters::row::{CHUNK, lock};
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition};
use crate::protocol::autonomous::{self, Transaction};
use crate::util::sqlx_internals::sleep;

/// How many times `stop_job` tries to cancel the replay of dead letters that a replayer is working on, and how long it
/// waits between tries. It has to try again, because a replay that ends in an outage leaves its dead letter marked for
/// replay.
const ROUNDS: u32 = 30;
const BETWEEN_ROUNDS: Duration = Duration::from_millis(100);

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Stops a job, whichever process runs it. Letters that the job dropped stay dropped. Letters that it marked for
    /// replay are unmarked unless they were already replayed, and the result lists them.
    ///
    /// A letter whose replay is under way cannot be unmarked, so this waits up to three seconds for that replay. If the
    /// [progress](Self::job_progress) still has marked letters afterwards, stop the job again.
    pub async fn stop_job(&self, id: i64) -> Result<Applied, ActionError> {
        let job = self.job(id).await?;
        let recorder = self.recorder(Step::Letters).await?;
        let mut applied = Applied::new(recorder.is_active);
        applied.job = Some(id);
        // Cancel the pending replays from the highest id down. The replayer works in ascending order, so if the lowest
        // ids were cancelled first, it would replay later dead letters of the same keys out of order.
        let marked = format!("SELECT j.letter {} ORDER BY j.letter DESC", marked_by(id));
        let marked = || select(&self.pool, &marked, |row| row.number(0));

        // The job has finished and no replay is pending, so there is nothing to stop.
        if job.state == JobState::Applied && marked().await?.is_empty() {
            return Ok(applied);
        }
        let stop = format!(
            "UPDATE idem_jobs SET state = 'stopped', stopped_by = {}, error = NULL WHERE id = {id} AND state <> 'stopped'",
            DB::SYNTAX.literal(&self.who)
        );
        autonomous::run_on(&self.pool, &stop).await?;

        // Unmark the letters. Those that a replayer is working on are skipped, so repeat until none was skipped.
        for _ in 0..ROUNDS {
            let marked = marked().await?;
            let unmarked_before = applied.items.len();
            for chunk in marked.chunks(CHUNK) {
                let mut tx = Transaction::begin(&self.pool).await?;
                let unmarked = unmark::<DB>(tx.connection(), id, chunk, &recorder).await;
                let unmarked = tx.end(unmarked, Error::at_letters).await?;
                applied.items.extend(unmarked.iter().map(|id| (*id, Disposition::Done)));
            }
            if applied.items.len() - unmarked_before == marked.len() {
                break;
            }
            sleep(BETWEEN_ROUNDS).await;
        }
        Ok(applied)
    }
}

/// Builds the FROM and WHERE clauses that select the dead letters (alias `l`) that this job marked and that are still
/// marked.
fn marked_by(job: i64) -> String {
    format!(
        "FROM idem_job_letters AS j JOIN idem_dead_letters AS l ON l.id = j.letter WHERE j.job = {job} AND {IS_MARKED}"
    )
}

/// Removes the job's replay mark from those dead letters of `chunk` that no replayer is working on, and returns their
/// ids.
async fn unmark<DB: Backend>(
    conn: &mut DB::Connection,
    job: i64,
    chunk: &[i64],
    recorder: &Recorder<'_>,
) -> sqlx::Result<Vec<i64>> {
    let locked = lock::<DB>(conn, chunk).await?;
    // Choose the state that each dead letter returns to when its replay is cancelled. One that was waiting for an
    // earlier version of its key goes back to `waiting`, if that version's dead letter is still there to wake it. All
    // others become `dead`.
    let idle = format!(
        "SELECT l.id, CASE WHEN j.state = 'waiting' AND EXISTS (SELECT 1 FROM idem_dead_letters AS e \
           WHERE e.consumer = l.consumer AND e.message_id = l.message_id AND e.version < l.version \
           AND e.state <> 'archived' AND (e.state <> 'replay' OR e.crashes = 0)) THEN 'waiting' ELSE 'dead' END \
         {} AND {} AND l.crashes = 0",
        marked_by(job),
        one_of("j.letter", chunk)
    );
    let rows = DB::query(conn, idle).await?.rows;
    let idle: sqlx::Result<Vec<_>> = rows.iter().map(|row| Ok((row.number(0)?, row.text(1)?))).collect();
    let idle = idle?;

    // Raise `revision`, so that a replayer which has read the letter no longer matches it. `id > 0` is for MySQL's
    // `sql_safe_updates`.
    for state in ["dead", "waiting"] {
        let letters = one_of(
            "id",
            idle.iter()
                .filter(|(_, next_state)| *next_state == state)
                .map(|(id, _)| *id),
        );
        let unmark = format!("SET state = '{state}', revision = revision + 1, rate = NULL");
        DB::query(
            conn,
            format!("UPDATE idem_dead_letters {unmark} WHERE {letters} AND id > 0"),
        )
        .await?;
    }

    // Record the change in the job's list, and in the operators' history.
    let ids: Vec<i64> = idle.into_iter().map(|(id, _)| id).collect();
    DB::query(conn, set_outcome(job, &ids, "unmarked")).await?;
    let subjects = locked.into_iter().filter(|(letter, _)| ids.contains(&letter.id));
    let subjects: Vec<_> = subjects.map(|(_, subject)| subject).collect();
    recorder.write::<DB>(conn, Action::Unmark, &subjects).await?;
    Ok(ids)
}
