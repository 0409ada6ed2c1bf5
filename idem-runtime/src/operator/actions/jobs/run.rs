//! Stores a job, takes it up, and keeps its list of letters in step with the changes.

use std::collections::BTreeMap;

use crate::backend::Backend;
use crate::backend::data;
use crate::backend::query::Row;
use crate::backend::syntax::{one_of, or_null};
use crate::backend::tables::optional::JOBS;
use crate::dead_letters::entry::State;
use crate::dead_letters::jobs::VERSION;
use crate::dead_letters::queries::select;
use crate::error::Error;
use crate::operator::actions::Actions;
use crate::operator::actions::letters::plan::{LetterAction, LetterPlan};
use crate::operator::actions::letters::row::{CHUNK, Planned};
use crate::operator::actions::outcome::{ActionError, Disposition, ObjectionKind};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

const JOB: &str = "version, action, rate, names_one, vanished, actor, state, started_at, seen_at";
const LETTER: &str = "job, letter, version, state, last_at, stamp, outcome";

/// One process's turn at a job.
#[derive(Clone, Copy)]
pub(crate) struct Run {
    job: i64,
    number: i64,
    is_replay: bool,
}

impl Run {
    /// Begins a step. Returns `false` if the job was stopped or taken over. A stop waits for the step's end.
    pub(crate) async fn hold<DB: Backend>(self, conn: &mut DB::Connection) -> sqlx::Result<bool> {
        let update = self.update(&format!("seen_at = {}", DB::SYNTAX.now));
        Ok(DB::query(conn, update).await?.changed > 0)
    }

    /// Stores what a step has done.
    pub(crate) async fn note<DB: Backend>(
        self,
        conn: &mut DB::Connection,
        items: &[(i64, Disposition)],
    ) -> sqlx::Result<()> {
        let mut by_outcome: BTreeMap<&str, Vec<i64>> = BTreeMap::new();
        for (letter, disposition) in items {
            let is_marked = self.is_replay && *disposition == Disposition::Done;
            let outcome = if is_marked { "marked" } else { disposition.name() };
            by_outcome.entry(outcome).or_default().push(*letter);
        }
        let changed = items.iter().filter(|(_, it)| *it == Disposition::Done);
        let mut statements = vec![supersede(changed.map(|(letter, _)| *letter))];
        statements.extend(
            by_outcome
                .iter()
                .map(|(it, letters)| set_outcome(self.job, letters, it)),
        );
        DB::query(conn, statements.join("; ")).await.map(drop)
    }

    /// The statement that ends the run, with the error that has interrupted it.
    pub(crate) fn end(self, error: Option<&Error>) -> String {
        self.update(&match error {
            None => "state = 'applied'".to_owned(),
            Some(error) => format!("error = {}", data::text(&error.to_string())),
        })
    }

    fn update(self, assignments: &str) -> String {
        let Self { job, number, .. } = self;
        format!("UPDATE idem_jobs SET {assignments} WHERE id = {job} AND run = {number} AND state = 'running'")
    }
}

pub(super) fn set_outcome(job: i64, letters: &[i64], outcome: &str) -> String {
    let letters = one_of("letter", letters);
    format!("UPDATE idem_job_letters SET outcome = '{outcome}' WHERE job = {job} AND {letters}")
}

/// Takes these letters from the jobs that marked them earlier, whose stop must not undo a later decision.
fn supersede(letters: impl IntoIterator<Item = i64>) -> String {
    let letters = one_of("letter", letters);
    format!("UPDATE idem_job_letters SET outcome = 'superseded' WHERE {letters} AND outcome = 'marked' AND job > 0")
}

impl<DB: Backend> Actions<DB> {
    /// Stores a job for the plan, with these letters and outcomes. Returns `None` if the tables cannot be used.
    pub(crate) async fn store_job(
        &self,
        plan: &LetterPlan,
        letters: &[(&Planned, &str)],
    ) -> Result<Option<i64>, Error> {
        let (sql, mut guard) = (DB::SYNTAX, ConnectionGuard::of_pool(&self.pool).await?);
        let probe = format!(
            "INSERT INTO idem_jobs ({JOB}) SELECT {JOB} FROM idem_jobs WHERE id < 0; UPDATE idem_jobs SET run = 0 WHERE id < 0; \
             INSERT INTO idem_job_letters ({LETTER}) SELECT {LETTER} FROM idem_job_letters WHERE job < 0; \
             UPDATE idem_job_letters SET version = 0 WHERE job < 0"
        );
        if autonomous::run_if_possible(&mut guard, &JOBS, &probe).await?.is_none() {
            return Ok(None);
        }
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
            sql.text(&self.who),
            (sql.returning)("id", "idem_jobs", "id = LAST_INSERT_ID()"),
            now = sql.now,
        );
        let inserted = autonomous::run(&mut guard, &insert).await?.rows.pop();
        let id = inserted.ok_or(sqlx::Error::RowNotFound).and_then(|row| row.number(0));
        let id = id.map_err(Error::at_letters)?;
        drop(guard);
        for chunk in letters.chunks(CHUNK) {
            let row = |(it, outcome): &(&Planned, &str)| {
                let (letter, version) = (it.id, or_null(it.version));
                let Planned { state, last_at, .. } = it;
                let stamp = it.full_stamp();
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
        let has_work = letters.iter().any(|(_, outcome)| *outcome == "pending");
        let state = if has_work { "running" } else { "applied" };
        let ready = format!(
            "UPDATE idem_jobs SET state = '{state}', seen_at = {} WHERE id = {id}",
            sql.now
        );
        autonomous::run_on(&self.pool, &ready).await?;
        Ok(Some(id))
    }

    /// Takes a job from whichever process has it, and returns what is left of its plan. There is no run if the job has
    /// nothing left to do.
    pub(crate) async fn take_job(&self, id: i64) -> Result<(Option<Run>, LetterPlan), ActionError> {
        let job = self.job(id).await?;
        if job.stopped_by.is_some() {
            let remedy = "select the dead letters again, and start a new one";
            return Err(ObjectionKind::Conflict
                .because(format!("job {id} was stopped"), remedy)
                .into());
        }
        let take = format!(
            "UPDATE idem_jobs SET run = run + 1, error = NULL, seen_at = {} WHERE id = {id} AND state = 'running' {}",
            DB::SYNTAX.now,
            (DB::SYNTAX.returning)("run, names_one", "idem_jobs", &format!("id = {id}")),
        );
        let taken = select(&self.pool, &take, |row| Ok((row.number(0)?, row.number(1)? > 0))).await?;
        let Some(&(number, names_one)) = taken.first() else {
            return Ok((None, LetterPlan::of(job.action, Vec::new(), false)));
        };
        let pending = format!(
            "SELECT letter, version, state, last_at, stamp FROM idem_job_letters WHERE job = {id} AND outcome = 'pending'"
        );
        let read = |row: &dyn Row| {
            let full_stamp = row.text(4)?;
            let (stamp, copies) = full_stamp.split_once('x').unwrap_or((&full_stamp, "0"));
            Ok(Planned {
                id: row.number(0)?,
                version: row.optional_number(1)?,
                state: State::named(&row.text(2)?),
                last_at: row.number(3)?,
                stamp: stamp.to_owned(),
                copies: copies.parse().unwrap_or(0),
            })
        };
        let plan = LetterPlan::of(job.action, select(&self.pool, &pending, read).await?, names_one);
        let is_replay = matches!(job.action, LetterAction::Replay(_));
        Ok((
            Some(Run {
                job: id,
                number,
                is_replay,
            }),
            plan,
        ))
    }
}
