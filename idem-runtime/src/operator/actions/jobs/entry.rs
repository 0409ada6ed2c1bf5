//! A job and its progress, as operators see them.

use std::time::{Duration, SystemTime};

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::tables::optional::JOBS;
use crate::dead_letters::jobs::VERSION;
use crate::dead_letters::queries::{consumers_in, read_all, select};
use crate::error::Error;
use crate::message::tombstone::time_of;
use crate::operator::actions::Actions;
use crate::operator::actions::letters::plan::LetterAction;
use crate::operator::actions::outcome::{ActionError, ObjectionKind};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// A step takes milliseconds, so a job that has made none for this long has probably lost its process.
const SILENT_FOR: Duration = Duration::from_secs(15);

/// The condition that the letter `l` still has the mark that the job's row `j` gave it.
pub(super) const IS_MARKED: &str = "j.outcome = 'marked' AND l.state = 'replay' AND l.last_at = j.last_at";

/// A replay, a drop or an archiving of dead letters. The pruner removes it 30 days after its last step.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job {
    /// The job's id.
    pub id: i64,
    /// What it does to its letters.
    pub action: LetterAction,
    /// Who started it.
    pub who: String,
    /// When it was started, by the database's clock.
    pub started_at: SystemTime,
    /// How long ago it last marked or discarded letters.
    pub idle: Duration,
    /// How far it has got.
    pub state: JobState,
    /// Who stopped it.
    pub stopped_by: Option<String>,
    /// The database's error, if that has interrupted it.
    pub error: Option<String>,
    vanished: u64,
}

/// How far a [`Job`] has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// A process is marking or discarding its letters.
    Running,
    /// That process has failed, or has been silent for 15 seconds. The job waits to be [continued](Actions::run_job) or
    /// [stopped](Actions::stop_job).
    Interrupted,
    /// All its letters are marked or discarded. A replayer may still be working on them.
    Applied,
    /// Someone has stopped it.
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
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let (idle, error) = (span(row.number(5)?), row.optional_text(8)?);
        Ok(Self {
            id: row.number(0)?,
            action: match row.text(1)?.as_str() {
                "drop" => LetterAction::Drop,
                "archive" => LetterAction::Archive,
                _ => LetterAction::Replay(Some(row.count(2)?).filter(|rate| *rate > 0)),
            },
            who: row.text(3)?,
            started_at: time_of(row.number(4)?),
            idle,
            state: match row.text(6)?.as_str() {
                "applied" => JobState::Applied,
                "stopped" => JobState::Stopped,
                _ if error.is_some() || idle > SILENT_FOR => JobState::Interrupted,
                _ => JobState::Running,
            },
            stopped_by: row.optional_text(7)?,
            error,
            vanished: row.number(9)?.unsigned_abs(),
        })
    }
}

/// What has become of a [`Job`]'s letters. Each is in one of the counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobProgress {
    /// Not reached yet, or not before the stop.
    pub pending: u64,
    /// Marked, and waiting for a replayer.
    pub marked: u64,
    /// Replayed, dropped or archived.
    pub done: u64,
    /// Marked, but a dead letter again.
    pub failed: u64,
    /// Marked, but dropped or archived before their replay.
    pub discarded: u64,
    /// Unmarked by a stop.
    pub unmarked: u64,
    /// Spared, because they had changed since the plan, or marked again by a later job.
    pub spared: u64,
    /// Left, because under `gapless` only the next version can be skipped.
    pub out_of_turn: u64,
    /// The ids of those that were not marked, because their replay would repeat an effect that was undone.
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
    /// The job with this id.
    pub async fn job(&self, id: i64) -> Result<Job, ActionError> {
        let remedy = "a job is kept for 30 days, in the table `idem_jobs`";
        let missing = || ObjectionKind::Missing.because(format!("there is no job {id}"), remedy);
        Ok(self.jobs(&format!("id = {id}")).await?.pop().ok_or_else(missing)?)
    }

    /// The newest 100 jobs that still have letters to change, or letters that are marked. There are none without the
    /// [tables](crate::sql::JOB_TABLES).
    pub async fn open_jobs(&self) -> Result<Vec<Job>, Error> {
        if self.jobs("1 = 1").await?.is_empty() {
            return Ok(Vec::new());
        }
        // With the consumers' names, an index finds the marked letters, which are few unless a job is open.
        let consumers = consumers_in(&self.pool, "idem_dead_letters").await?;
        let consumers = one_of("l.consumer", consumers.iter().map(|name| DB::SYNTAX.text(name)));
        let condition = format!(
            "state = 'running' OR EXISTS (SELECT 1 FROM idem_dead_letters AS l JOIN idem_job_letters AS j \
               ON j.letter = l.id WHERE j.job = idem_jobs.id AND {consumers} AND {IS_MARKED})"
        );
        self.jobs(&condition).await
    }

    /// Counts what has become of a job's letters, for which it reads them all.
    pub async fn job_progress(&self, job: &Job) -> Result<JobProgress, Error> {
        let id = job.id;
        // A failure changes a letter's `last_at`. So a later job that saw the same one has taken the letter before its replay.
        let later =
            "SELECT 1 FROM idem_job_letters AS n WHERE n.letter = j.letter AND n.job > j.job AND n.last_at = j.last_at";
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

    async fn jobs(&self, condition: &str) -> Result<Vec<Job>, Error> {
        let query = format!(
            "SELECT id, action, rate, actor, started_at, {} - seen_at, state, stopped_by, error, vanished FROM idem_jobs \
             WHERE version = {VERSION} AND state <> 'preparing' AND ({condition}) ORDER BY id DESC LIMIT 100",
            DB::SYNTAX.now
        );
        let mut guard = ConnectionGuard::of_pool(&self.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, &JOBS, &query).await?;
        read_all(&result.unwrap_or_default(), Job::read)
    }
}
