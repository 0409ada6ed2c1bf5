//! Applies a plan to its dead letters, and skips those that changed after the plan was made.

use std::collections::{HashMap, HashSet};

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::discard::{Discarded, Then, discard_in};
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::mark;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Recorder;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::change::{Change, Preview, Progress};
use crate::operating::operator::actions::jobs::run::JobRun;
use crate::operating::operator::actions::letters::plan::{LetterAction, LetterPlan};
use crate::operating::operator::actions::letters::row::{CHUNK, PlannedLetter, count_copies, lock};
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition};
use crate::protocol::autonomous::{self, Transaction};

/// The aggregates, by consumer and key, of which the current plan has already discarded a version.
type SkippedAggregates = HashSet<(Option<String>, Option<String>)>;

impl Change for LetterPlan {
    fn preview(&self) -> Preview {
        let (verb, done) = match self.action {
            LetterAction::Replay(_) => ("Replay", "marked for replay"),
            LetterAction::Drop => ("Drop", "dropped"),
            LetterAction::Archive => ("Archive", "archived"),
        };
        Preview {
            verb,
            done,
            noun: "dead letter",
            selected: self.selected(),
            deletes: self.action == LetterAction::Drop,
            consequences: self.consequences(),
            warnings: self.warnings(),
        }
    }

    fn apply<'a, DB: Backend>(
        &'a self,
        actions: &'a Actions<DB>,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<Applied, ActionError>> {
        Box::pin(actions.apply_letters(self, progress))
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Applies the plan in short transactions, and calls `progress` with the results of each transaction. If the [job
    /// tables](crate::sql::JOB_TABLES) can be used, this calls [`start_job`](Self::start_job) and then
    /// [`run_job`](Self::run_job).
    pub async fn apply_letters(
        &self,
        plan: &LetterPlan,
        mut progress: impl FnMut(&[(i64, Disposition)]),
    ) -> Result<Applied, ActionError> {
        let started = self.start_job(plan).await?;
        started.items.chunks(1).for_each(&mut progress);
        let mut applied = match started.job {
            Some(job) => self.run_job(job, progress).await?,
            None => self.apply_steps(plan, None, progress).await?,
        };
        applied.items.splice(..0, started.items);
        Ok(applied)
    }

    /// Stores the plan as a [job](crate::operator::Job), which changes no letter until it is [run](Self::run_job). The
    /// result lists only the letters that the plan already spares. Its `job` is `None` if the job tables cannot be
    /// used.
    pub async fn start_job(&self, plan: &LetterPlan) -> Result<Applied, ActionError> {
        let mut started = Applied::new(self.recorder(Step::Letters).await?.is_active);
        started.items = plan
            .spared
            .iter()
            .map(|letter| (letter.id, spared(plan.action, letter)))
            .collect();
        let mut letters: Vec<_> = plan.letters.iter().map(|letter| (letter, "pending")).collect();
        letters.extend(
            plan.spared
                .iter()
                .map(|letter| (letter, spared(plan.action, letter).name())),
        );
        started.job = self.store_job(plan, &letters).await?;
        Ok(started)
    }

    /// Applies the rest of a job, until it is finished or someone [stops](Self::stop_job) it. Also use this to continue
    /// a job whose process died. If that process is alive after all, it stops before its next step.
    pub async fn run_job(&self, id: i64, progress: impl FnMut(&[(i64, Disposition)])) -> Result<Applied, ActionError> {
        let (run, plan) = self.take_job(id).await?;
        let applied = self.apply_steps(&plan, run, progress).await;
        let ended = match run {
            Some(run) => autonomous::run_on(&self.pool, &run.end(applied.as_ref().err()))
                .await
                .map(drop),
            None => Ok(()),
        };
        let job = Some(id);
        Ok(applied.and_then(|applied| ended.map(|()| Applied { job, ..applied }))?)
    }

    /// Changes the plan's dead letters, with one transaction for each step. With a `run`, each step also updates the
    /// job, and the loop ends early if the job was stopped or taken over.
    async fn apply_steps(
        &self,
        plan: &LetterPlan,
        run: Option<JobRun>,
        mut progress: impl FnMut(&[(i64, Disposition)]),
    ) -> Result<Applied, Error> {
        let recorder = self.recorder(Step::Letters).await?;
        let mut applied = Applied::new(recorder.is_active);
        let is_replay = matches!(plan.action, LetterAction::Replay(_));

        // A replay skips letters with an effect that was undone, unless the operator named a single letter. This is the
        // SQL condition that finds them.
        let has_undone = if is_replay && !plan.names_one {
            Some(mark::undone_condition(&self.pool).await?)
        } else {
            None
        };
        // Test whether the history can be read, with an id that no dead letter has. If so, each dead letter is checked
        // before it is discarded, in case its producer has sent another payload since the plan was made.
        let sees_copies = !is_replay && self.copies_of("0").await?.is_some();
        let mut skipped = SkippedAggregates::new();

        // For a replay, mark many dead letters in one transaction. To drop or archive them, use one transaction for
        // each.
        let chunk_size = if is_replay { CHUNK } else { 1 };
        for chunk in plan.letters.chunks(chunk_size) {
            let mut tx = Transaction::begin(&self.pool).await?;
            let conn = tx.connection();
            let step = async {
                // Lock the job's row for this step. That fails if the job was stopped or taken over.
                if let Some(run) = run
                    && !run.hold::<DB>(conn).await?
                {
                    return Ok(None);
                }
                let mut items = Vec::new();
                if let LetterAction::Replay(rate) = plan.action {
                    items = mark_chunk::<DB>(conn, chunk, rate, has_undone.as_deref(), &recorder).await?;
                } else if let [letter] = chunk {
                    let disposition = if sees_copies && has_new_copy::<DB>(conn, letter).await? {
                        Disposition::Changed
                    } else {
                        discard::<DB>(conn, letter, plan.action, &mut skipped, &recorder).await?
                    };
                    items.push((letter.id, disposition));
                }

                // Store the outcomes in the job's list, in the same transaction.
                if let Some(run) = run {
                    run.note::<DB>(conn, &items).await?;
                }
                Ok(Some(items))
            };
            let step = step.await;
            let Some(items) = tx.end(step, Error::at_letters).await? else {
                break;
            };
            progress(&items);
            applied.items.extend(items);
        }
        Ok(applied)
    }
}

/// Decides how to report a dead letter that changed after the plan: as `Already` if it is in the action's target state,
/// and otherwise as `Changed`.
fn spared(action: LetterAction, now: &PlannedLetter) -> Disposition {
    match (action, now.state) {
        (LetterAction::Replay(_), State::Replay) | (LetterAction::Archive, State::Archived) => Disposition::Already,
        _ => Disposition::Changed,
    }
}

/// Marks the unchanged dead letters of `chunk` for replay, and returns what became of each letter.
///
/// `has_undone` is the SQL condition for letters to skip because an effect was undone. It is evaluated while the
/// letters are locked. Undoing an effect takes the same locks, so it cannot slip in between.
async fn mark_chunk<DB: Backend>(
    conn: &mut DB::Connection,
    chunk: &[PlannedLetter],
    rate: Option<u32>,
    has_undone: Option<&str>,
    recorder: &Recorder<'_>,
) -> sqlx::Result<Vec<(i64, Disposition)>> {
    let ids: Vec<i64> = chunk.iter().map(|letter| letter.id).collect();
    let locked = lock::<DB>(conn, &ids).await?.into_iter();
    let mut locked: HashMap<i64, _> = locked.map(|found| (found.0.id, found)).collect();
    let mut undone = HashSet::new();
    if let Some(has_undone) = has_undone {
        let select = format!(
            "SELECT id FROM idem_dead_letters WHERE {} AND {has_undone}",
            one_of("id", &ids)
        );
        for row in DB::query(conn, select).await?.rows {
            undone.insert(row.number(0)?);
        }
    }
    let mut items = Vec::new();
    let mut subjects = Vec::new();
    for planned in chunk {
        let disposition = match locked.remove(&planned.id) {
            // The letter no longer exists.
            None => Disposition::Changed,
            // Its state or its content (`word`) differs from the plan. It may be marked already.
            Some((now, _)) if now.word() != planned.word() => spared(LetterAction::Replay(rate), &now),
            Some(_) if undone.contains(&planned.id) => Disposition::Undone,
            Some((_, subject)) => {
                subjects.push(subject);
                Disposition::Done
            }
        };
        items.push((planned.id, disposition));
    }

    // Mark the letters, and record that in the operators' history.
    let marked: Vec<i64> = subjects.iter().filter_map(|subject| subject.letter).collect();
    recorder.write_failures::<DB>(conn, &marked).await?;
    DB::query(
        conn,
        mark::statement(&one_of("id", marked), rate.map(|rate| rate.max(1))),
    )
    .await?;
    recorder.write::<DB>(conn, Action::Replay, &subjects).await?;
    Ok(items)
}

/// Whether the dead letter's producer sent another payload after the plan was made, so that the operator was not warned
/// of it.
async fn has_new_copy<DB: Backend>(conn: &mut DB::Connection, planned: &PlannedLetter) -> sqlx::Result<bool> {
    let counted = DB::query(conn, count_copies(&planned.id.to_string())).await?.rows.pop();
    Ok(counted.map_or(Ok(0), |row| row.count(1))? > planned.copies)
}

/// Drops or archives one dead letter, unless it changed after the plan was made, and returns what became of it.
/// `skipped` collects the versioned keys of which this action has already discarded a version.
async fn discard<DB: Backend>(
    conn: &mut DB::Connection,
    planned: &PlannedLetter,
    action: LetterAction,
    skipped: &mut SkippedAggregates,
    recorder: &Recorder<'_>,
) -> sqlx::Result<Disposition> {
    let Some((now, subject)) = lock::<DB>(conn, &[planned.id]).await?.pop() else {
        return Ok(Disposition::Changed);
    };
    let aggregate = (subject.consumer.clone(), subject.key.clone());
    // When a version is discarded, the next version's dead letter changes from `Waiting` to `Replay`. If this same
    // action caused that change, still treat the dead letter as unchanged since the plan.
    let was_woken = (planned.state, now.state) == (State::Waiting, State::Replay) && skipped.contains(&aggregate);

    // The stamp is a digest that changes when the letter fails again or is corrected.
    if now.stamp != planned.stamp || now.state != planned.state && !was_woken {
        return Ok(spared(action, &now));
    }

    let (then, kind) = match action {
        LetterAction::Archive => (Then::Archive, Action::Archive),
        _ => (Then::Delete, Action::Drop),
    };
    let mut discarded = Discarded::default();
    discard_in::<DB>(conn, planned.id, "1 = 1", then, &mut discarded).await?;

    // The letter stays if an earlier version has to go first (`gapless`), or if its replay has just succeeded.
    if discarded.out_of_turn > 0 {
        return Ok(Disposition::OutOfTurn);
    } else if discarded.letters == 0 {
        return Ok(Disposition::Changed);
    }
    if planned.version.is_some() {
        skipped.insert(aggregate);
    }
    recorder.write::<DB>(conn, kind, &[subject]).await?;
    Ok(Disposition::Done)
}
