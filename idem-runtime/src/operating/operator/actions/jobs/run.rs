//! Stores a job (a replay or drop of many dead letters), lets a process take it over, and updates the job's list of
//! dead letters as they are changed.

use std::collections::BTreeMap;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::statement::{Statement, Values};
use crate::backend::syntax::{one_of, or_null};
use crate::backend::tables::optional::JOBS;
use crate::error::Error;
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::jobs::VERSION;
use crate::features::dead_letters::queries::select;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::letters::plan::{LetterAction, LetterPlan};
use crate::operating::operator::actions::letters::row::{CHUNK, PlannedLetter};
use crate::operating::operator::actions::outcome::{ActionError, Disposition, ObjectionKind};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The columns that are set when a row of `idem_jobs` is inserted.
const JOB: &str = "version, action, rate, names_one, vanished, actor, state, started_at, seen_at";
/// The columns that are set when a row of `idem_job_letters` is inserted.
const LETTER: &str = "job, letter, version, state, last_at, stamp, outcome";

/// One process's right to work on a job, which is a bulk replay or drop of dead letters. The right ends when the job is
/// stopped, or another process takes it over.
#[derive(Clone, Copy)]
pub(crate) struct JobRun {
    job: i64,
    /// A fencing token: each takeover raises the job's `run` column, and updates with an older number match no row.
    number: i64,
    is_replay: bool,
}

impl JobRun {
    /// Locks the job's row for one step, and records that the job is alive. A concurrent stop waits until the step's
    /// transaction ends. Returns `false` if the job was stopped or taken over.
    pub(crate) async fn hold<DB: Backend>(self, conn: &mut DB::Connection) -> sqlx::Result<bool> {
        let update = self.update(&format!("seen_at = {}", DB::SYNTAX.now));
        Ok(DB::query(conn, update).await?.changed > 0)
    }

    /// Stores the outcome of each dead letter of a step in the job's list.
    pub(crate) async fn note<DB: Backend>(
        self,
        conn: &mut DB::Connection,
        items: &[(i64, Disposition)],
    ) -> sqlx::Result<()> {
        let mut by_outcome: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
        for (letter, disposition) in items {
            // A replay job only marks its letters. A replayer runs them later, so they are not done yet.
            let is_marked = self.is_replay && *disposition == Disposition::Done;
            let outcome = if is_marked { "marked" } else { disposition.name() };
            by_outcome.entry(outcome).or_default().push(*letter);
        }

        // Take the changed letters away from earlier jobs that marked them, so that stopping those cannot undo this.
        let changed = items
            .iter()
            .filter(|(_, disposition)| *disposition == Disposition::Done);
        let mut statements = vec![supersede(changed.map(|(letter, _)| *letter))];
        statements.extend(
            by_outcome
                .iter()
                .map(|(outcome, letters)| set_outcome(self.job, letters, outcome)),
        );
        DB::query(conn, statements.join("; ")).await.map(drop)
    }

    /// Builds the statement that marks the job as applied, or stores the error that interrupted it.
    pub(crate) fn end(self, error: Option<&Error>) -> Statement {
        let mut values = Values::default();
        let update = self.update(&match error {
            None => "state = 'applied'".to_owned(),
            Some(error) => format!("error = {}", values.text(&*error.to_string())),
        });
        values.statement(update)
    }

    /// Builds an UPDATE of the job's row that takes effect only while this run still owns the job.
    fn update(self, assignments: &str) -> String {
        let Self { job, number, .. } = self;
        format!("UPDATE idem_jobs SET {assignments} WHERE id = {job} AND run = {number} AND state = 'running'")
    }
}

/// Builds the statement that sets the outcome of these dead letters in a job's list.
pub(super) fn set_outcome(job: i64, letters: &[i64], outcome: &str) -> String {
    let letters = one_of("letter", letters);
    format!("UPDATE idem_job_letters SET outcome = '{outcome}' WHERE job = {job} AND {letters}")
}

/// Builds the statement that takes these dead letters away from the earlier jobs (bulk replays) that marked them for
/// replay. Stopping an earlier job then cannot undo the newer decision.
fn supersede(letters: impl IntoIterator<Item = i64>) -> String {
    let letters = one_of("letter", letters);
    format!("UPDATE idem_job_letters SET outcome = 'superseded' WHERE {letters} AND outcome = 'marked' AND job > 0")
}

impl<DB: Backend> Actions<DB> {
    /// Stores the plan as a job, so that any process can show, stop or continue it. Each dead letter is stored with its
    /// initial outcome. Returns the job's id, or `None` if the job tables cannot be used.
    pub(crate) async fn store_job(
        &self,
        plan: &LetterPlan,
        letters: &[(&PlannedLetter, &str)],
    ) -> Result<Option<i64>, Error> {
        let sql = DB::SYNTAX;
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        // These statements match no row. They only test that both tables exist and that this user may write to them.
        let probe = format!(
            "INSERT INTO idem_jobs ({JOB}) SELECT {JOB} FROM idem_jobs WHERE id < 0; UPDATE idem_jobs SET run = 0 WHERE id < 0; \
             INSERT INTO idem_job_letters ({LETTER}) SELECT {LETTER} FROM idem_job_letters WHERE job < 0; \
             UPDATE idem_job_letters SET version = 0 WHERE job < 0"
        );
        if autonomous::run_if_possible(&mut guard, &JOBS, &probe).await?.is_none() {
            return Ok(None);
        }

        // Insert the job in the state `preparing`, which hides it from operators until its whole list of dead letters
        // is stored.
        let rate = match plan.action {
            LetterAction::Replay(rate) => rate.map(|rate| rate.max(1)),
            _ => None,
        };
        let insert = format!(
            "INSERT INTO idem_jobs ({JOB}) VALUES ({VERSION}, '{}', {}, {}, {}, {}, 'preparing', {now}, {now}) {}",
            plan.action.name(),
            or_null(rate),
            u8::from(plan.names_one),
            plan.vanished,
            sql.literal(&self.who),
            (sql.returning)("id", "idem_jobs", "id = LAST_INSERT_ID()"),
            now = sql.now,
        );
        let inserted = autonomous::run(&mut guard, &insert).await?.rows.pop();
        let id = inserted.ok_or(sqlx::Error::RowNotFound).and_then(|row| row.number(0));
        let id = id.map_err(Error::at_letters)?;
        drop(guard);

        // Store the list. A letter that is already marked for replay is taken away from earlier jobs that marked it.
        for chunk in letters.chunks(CHUNK) {
            let row = |(planned, outcome): &(&PlannedLetter, &str)| {
                let letter = planned.id;
                let version = or_null(planned.version);
                let PlannedLetter { state, last_at, .. } = planned;
                let stamp = planned.full_stamp();
                format!("({id}, {letter}, {version}, '{state}', {last_at}, '{stamp}', '{outcome}')")
            };
            let marked = chunk.iter().filter(|(_, outcome)| *outcome == "marked");
            let insert = format!(
                "{}; INSERT INTO idem_job_letters ({LETTER}) VALUES {}",
                supersede(marked.map(|(letter, _)| letter.id)),
                chunk.iter().map(row).collect::<Vec<_>>().join(", ")
            );
            autonomous::run_on(&self.pool, &insert).await?;
        }

        // The list is complete, so make the job visible.
        let has_work = letters.iter().any(|(_, outcome)| *outcome == "pending");
        let state = if has_work { "running" } else { "applied" };
        let ready = format!(
            "UPDATE idem_jobs SET state = '{state}', seen_at = {} WHERE id = {id}",
            sql.now
        );
        autonomous::run_on(&self.pool, &ready).await?;
        Ok(Some(id))
    }

    /// Takes a job over from whichever process runs it, and returns the new run with a plan of the pending dead
    /// letters. If the job is no longer running, the run is `None` and the plan is empty.
    pub(crate) async fn take_job(&self, id: i64) -> Result<(Option<JobRun>, LetterPlan), ActionError> {
        let job = self.job(id).await?;
        if job.stopped_by.is_some() {
            let remedy = "select the dead letters again, and start a new one";
            return Err(ObjectionKind::Conflict
                .because(format!("job {id} was stopped"), remedy)
                .into());
        }

        // Take the job over by raising its `run` number. The process that ran it before still uses the old number, so
        // its updates no longer match the row.
        let take = format!(
            "UPDATE idem_jobs SET run = run + 1, error = NULL, seen_at = {} WHERE id = {id} AND state = 'running' {}",
            DB::SYNTAX.now,
            (DB::SYNTAX.returning)("run, names_one", "idem_jobs", &format!("id = {id}")),
        );
        let taken = select(&self.pool, &take, |row| Ok((row.number(0)?, row.number(1)? > 0))).await?;
        let Some(&(number, names_one)) = taken.first() else {
            return Ok((None, LetterPlan::new(job.action, Vec::new(), false)));
        };

        let pending = format!(
            "SELECT letter, version, state, last_at, stamp FROM idem_job_letters WHERE job = {id} AND outcome = 'pending'"
        );
        let read = |row: &dyn Row| {
            // The stored text is a digest of the letter. If its producer sent other payloads, `x` and their number
            // follow.
            let full_stamp = row.text(4)?;
            let (stamp, copies) = full_stamp.split_once('x').unwrap_or((&full_stamp, "0"));
            Ok(PlannedLetter {
                id: row.number(0)?,
                version: row.optional_number(1)?,
                state: State::named(&row.text(2)?),
                last_at: row.number(3)?,
                stamp: stamp.to_owned(),
                copies: copies.parse().unwrap_or(0),
            })
        };
        let plan = LetterPlan::new(job.action, select(&self.pool, &pending, read).await?, names_one);
        let is_replay = matches!(job.action, LetterAction::Replay(_));
        let run = JobRun {
            job: id,
            number,
            is_replay,
        };
        Ok((Some(run), plan))
    }
}
