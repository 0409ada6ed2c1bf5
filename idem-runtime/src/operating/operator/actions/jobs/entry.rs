//! A job (a replay or drop of many dead letters) and its progress, as operators see them.

use std::time::{Duration, SystemTime};

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::tables::optional::JOBS;
use crate::error::Error;
use crate::features::dead_letters::jobs::VERSION;
use crate::features::dead_letters::queries::{consumers_in, read_all, select};
use crate::message::tombstone::time_of;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::letters::plan::LetterAction;
use crate::operating::operator::actions::outcome::{ActionError, ObjectionKind};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// A running job (a bulk replay or drop of dead letters) counts as interrupted after this long without progress. Each
/// of its steps takes milliseconds, so its process has probably died.
const SILENT_FOR: Duration = Duration::from_secs(15);

/// The SQL condition that a dead letter (alias `l`) is still marked for replay by a job, and has not failed since. The
/// alias `j` is the job's row for that letter in `idem_job_letters`.
pub(super) const IS_MARKED: &str = "j.outcome = 'marked' AND l.state = 'replay' AND l.last_at = j.last_at";

/// A replay, a drop or an archiving of dead letters. The pruner removes it 30 days after its last step.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job {
    /// The job's id.
    pub id: i64,
    /// What the job does to its dead letters.
    pub action: LetterAction,
    /// Who started the job.
    pub who: String,
    /// When the job was started, by the database's clock.
    pub started_at: SystemTime,
    /// How long ago the job last marked or discarded letters.
    pub idle: Duration,
    /// Whether the job is running, interrupted, applied or stopped.
    pub state: JobState,
    /// Who stopped the job, if anyone did.
    pub stopped_by: Option<String>,
    /// The database error that interrupted the job, if any.
    pub error: Option<String>,
    /// How many dead letters the operator confirmed that no longer matched the filter when the job started.
    vanished: u64,
}

/// How far a [`Job`] has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// A process is marking or discarding its letters.
    Running,
    /// The job's process failed, or was silent for 15 seconds. The job waits to be [continued](Actions::run_job) or
    /// [stopped](Actions::stop_job).
    Interrupted,
    /// All its letters are marked or discarded. A replayer may still be working on them.
    Applied,
    /// An operator stopped the job.
    Stopped,
}

impl JobState {
    /// The variant's name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Interrupted => "interrupted",
            Self::Applied => "applied",
            Self::Stopped => "stopped",
        }
    }
}

impl Job {
    /// Decodes a row of `idem_jobs`.
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let idle = span(row.number(5)?);
        let error = row.optional_text(8)?;

        // A job that is stored as running counts as interrupted if it has failed, or has made no progress for a while.
        let unfinished_state = if error.is_some() || idle > SILENT_FOR {
            JobState::Interrupted
        } else {
            JobState::Running
        };

        Ok(Self {
            id: row.number(0)?,
            action: match row.text(1)?.as_str() {
                "drop" => LetterAction::Drop,
                "archive" => LetterAction::Archive,
                // A rate of 0 means no limit.
                _ => LetterAction::Replay(Some(row.count(2)?).filter(|rate| *rate > 0)),
            },
            who: row.text(3)?,
            started_at: time_of(row.number(4)?),
            idle,
            state: match row.text(6)?.as_str() {
                "applied" => JobState::Applied,
                "stopped" => JobState::Stopped,
                _ => unfinished_state,
            },
            stopped_by: row.optional_text(7)?,
            error,
            vanished: row.number(9)?.unsigned_abs(),
        })
    }
}

/// Counts what became of a [`Job`]'s dead letters. Each letter is in exactly one of the counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobProgress {
    /// Letters that the job has not reached yet, or did not reach before it was stopped.
    pub pending: u64,
    /// Letters that are marked for replay, and wait for a replayer.
    pub marked: u64,
    /// Letters that were replayed, dropped or archived.
    pub done: u64,
    /// Letters whose replay failed, so that they are dead letters again.
    pub failed: u64,
    /// Letters that were marked for replay, but dropped or archived before the replay.
    pub discarded: u64,
    /// Letters whose mark was removed when the job was stopped.
    pub unmarked: u64,
    /// Letters that the job skipped because they had changed since the plan, or that a later job marked again.
    pub spared: u64,
    /// Letters that were not discarded, because under `gapless` only the next version can be skipped.
    pub out_of_turn: u64,
    /// The ids of the letters that were not marked, because their replay would repeat an effect that was undone.
    pub undone: Vec<i64>,
}

impl JobProgress {
    /// How many letters the job has.
    #[must_use]
    pub fn total(&self) -> u64 {
        let skipped = self.spared + self.out_of_turn + self.undone.len() as u64;
        self.pending + self.marked + self.done + self.failed + self.discarded + self.unmarked + skipped
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Reads the job with this id, and objects if there is none.
    pub async fn job(&self, id: i64) -> Result<Job, ActionError> {
        let remedy = "a job is kept for 30 days, in the table `idem_jobs`";
        let missing = || ObjectionKind::Missing.because(format!("there is no job {id}"), remedy);
        Ok(self.jobs(&format!("id = {id}")).await?.pop().ok_or_else(missing)?)
    }

    /// Returns the newest 100 jobs that still have letters to change, or letters that wait for their replay. The list
    /// is empty if the [job tables](crate::sql::JOB_TABLES) are missing.
    pub async fn open_jobs(&self) -> Result<Vec<Job>, Error> {
        if self.jobs("1 = 1").await?.is_empty() {
            return Ok(Vec::new());
        }
        // Find the jobs that are running, or that still have dead letters waiting for their replay. Name the consumers
        // in the query, so that it can find those dead letters through an index. There are usually few.
        let consumers = consumers_in(&self.pool, "idem_dead_letters").await?;
        let consumers = one_of("l.consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name)));
        let condition = format!(
            "state = 'running' OR EXISTS (SELECT 1 FROM idem_dead_letters AS l JOIN idem_job_letters AS j \
               ON j.letter = l.id WHERE j.job = idem_jobs.id AND {consumers} AND {IS_MARKED})"
        );
        self.jobs(&condition).await
    }

    /// Counts what became of a job's letters. This reads the rows of all of them.
    pub async fn job_progress(&self, job: &Job) -> Result<JobProgress, Error> {
        let id = job.id;
        // This subquery finds a later job (another bulk replay or drop) that took the dead letter over before it was
        // replayed. A failed replay changes `last_at`, so an equal `last_at` shows that no replay ran between the two
        // jobs.
        let later =
            "SELECT 1 FROM idem_job_letters AS n WHERE n.letter = j.letter AND n.job > j.job AND n.last_at = j.last_at";

        // The job stores each letter's outcome, but `marked` (for replay) is not final. A marked letter that is gone
        // was replayed, one that was archived since was discarded, and one that lost its mark has failed again. For a
        // letter that a later job took over (`superseded`), that job's outcome decides.
        let query = format!(
            "SELECT fate, count(*) FROM (SELECT CASE WHEN j.outcome = 'superseded' THEN \
                 CASE WHEN EXISTS ({later} AND n.outcome = 'done') THEN 'discarded' \
                   WHEN EXISTS ({later} AND n.outcome IN ('marked', 'unmarked', 'superseded')) THEN 'changed' ELSE 'failed' END \
               WHEN j.outcome <> 'marked' THEN j.outcome WHEN l.id IS NULL THEN 'done' WHEN {IS_MARKED} THEN 'marked' \
               WHEN l.state = 'archived' AND l.last_at = j.last_at THEN 'discarded' ELSE 'failed' END AS fate \
               FROM idem_job_letters AS j LEFT JOIN idem_dead_letters AS l ON l.id = j.letter WHERE j.job = {id}) AS fates \
             GROUP BY fate"
        );
        let mut progress = JobProgress {
            spared: job.vanished,
            ..JobProgress::default()
        };
        for (fate, letters) in select(&self.pool, &query, |row| Ok((row.text(0)?, row.number(1)?))).await? {
            let count = match fate.as_str() {
                "pending" => &mut progress.pending,
                "marked" => &mut progress.marked,
                "done" => &mut progress.done,
                "failed" => &mut progress.failed,
                "discarded" => &mut progress.discarded,
                "unmarked" => &mut progress.unmarked,
                "out_of_turn" => &mut progress.out_of_turn,
                // These letters are listed by their ids instead of being counted.
                "undone" => {
                    let ids = "SELECT letter FROM idem_job_letters WHERE outcome = 'undone'";
                    let ids = format!("{ids} AND job = {id} ORDER BY letter");
                    progress.undone = select(&self.pool, &ids, |row| row.number(0)).await?;
                    continue;
                }
                _ => &mut progress.spared,
            };
            *count += letters.unsigned_abs();
        }
        Ok(progress)
    }

    /// Reads the newest 100 jobs (bulk replays or drops of dead letters) that match an SQL condition, or none if the
    /// job tables cannot be used.
    async fn jobs(&self, condition: &str) -> Result<Vec<Job>, Error> {
        let query = format!(
            "SELECT id, action, rate, actor, started_at, {} - seen_at, state, stopped_by, error, vanished FROM idem_jobs \
             WHERE version = {VERSION} AND state <> 'preparing' AND ({condition}) ORDER BY id DESC LIMIT 100",
            DB::SYNTAX.now
        );
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, &JOBS, &query).await?;
        read_all(&result.unwrap_or_default(), Job::read)
    }
}
