//! Changes the letters of a plan that are still as they were.

use std::collections::{HashMap, HashSet};

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::dead_letters::entry::State;
use crate::dead_letters::mark;
use crate::error::Error;
use crate::error::step::Step;
use crate::history::entry::Action;
use crate::history::recorder::Recorder;
use crate::operator::actions::Actions;
use crate::operator::actions::letters::plan::{LetterAction, LetterPlan};
use crate::operator::actions::letters::row::{Planned, lock};
use crate::operator::actions::outcome::{ActionError, Applied, Disposition};
use crate::protocol::autonomous::Transaction;
use crate::protocol::letter::discard::{Discarded, Then, discard_in};

/// How many letters one transaction marks. MariaDB scans the table for a list of a thousand ids.
const CHUNK: usize = 500;

/// The consumers and keys of the versions that were discarded so far.
type Skipped = HashSet<(Option<String>, Option<String>)>;

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Applies the plan in short transactions, and calls `progress` with what each of them has done.
    pub async fn apply_letters(
        &self,
        plan: &LetterPlan,
        mut progress: impl FnMut(&[(i64, Disposition)]),
    ) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Letters).await?;
        let mut applied = Applied::new(recorder.is_active);
        let mut note = |items: &[(i64, Disposition)]| {
            progress(items);
            applied.items.extend(items);
        };
        for letter in &plan.spared {
            note(&[(letter.id, spared(plan.action, letter))]);
        }
        if let LetterAction::Replay(rate) = plan.action {
            let skipped = if plan.names_one {
                None
            } else {
                Some(mark::undone_condition(&self.pool).await?)
            };
            for chunk in plan.letters.chunks(CHUNK) {
                let mut tx = Transaction::begin(&self.pool).await?;
                let marked = mark_chunk::<DB>(tx.connection(), chunk, rate, skipped.as_deref(), &recorder).await;
                note(&tx.end(marked, Error::at_letters).await?);
            }
        } else {
            let mut skipped = Skipped::new();
            for letter in &plan.letters {
                let mut tx = Transaction::begin(&self.pool).await?;
                let discarded = discard::<DB>(tx.connection(), letter, plan.action, &mut skipped, &recorder).await;
                note(&[(letter.id, tx.end(discarded, Error::at_letters).await?)]);
            }
        }
        Ok(applied)
    }
}

/// The disposition of a letter that is no longer as planned.
fn spared(action: LetterAction, now: &Planned) -> Disposition {
    match (action, now.state) {
        (LetterAction::Replay(_), State::Replay) | (LetterAction::Archive, State::Archived) => Disposition::Already,
        _ => Disposition::Changed,
    }
}

/// `has_undone` is the condition for the letters to skip. It is evaluated under their locks, which undoing takes too.
async fn mark_chunk<DB: Backend>(
    conn: &mut DB::Connection,
    chunk: &[Planned],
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
            None => Disposition::Changed,
            Some((now, _)) if now.word() != planned.word() => spared(LetterAction::Replay(rate), &now),
            Some(_) if undone.contains(&planned.id) => Disposition::Undone,
            Some((_, subject)) => {
                subjects.push(subject);
                Disposition::Done
            }
        };
        items.push((planned.id, disposition));
    }
    let marked = one_of("id", subjects.iter().filter_map(|subject| subject.letter));
    DB::query(conn, mark::statement(&marked, rate.map(|rate| rate.max(1)))).await?;
    recorder.write::<DB>(conn, Action::Replay, &subjects).await?;
    Ok(items)
}

async fn discard<DB: Backend>(
    conn: &mut DB::Connection,
    planned: &Planned,
    action: LetterAction,
    skipped: &mut Skipped,
    recorder: &Recorder<'_>,
) -> sqlx::Result<Disposition> {
    let Some((now, subject)) = lock::<DB>(conn, &[planned.id]).await?.pop() else {
        return Ok(Disposition::Changed);
    };
    let aggregate = (subject.consumer.clone(), subject.key.clone());
    // Discarding a version marks the letter that waits for it, which is this plan's own doing.
    let was_woken = (planned.state, now.state) == (State::Waiting, State::Replay) && skipped.contains(&aggregate);
    if now.stamp != planned.stamp || now.state != planned.state && !was_woken {
        return Ok(spared(action, &now));
    }
    let (then, kind) = match action {
        LetterAction::Archive => (Then::Archive, Action::Archive),
        _ => (Then::Delete, Action::Drop),
    };
    let mut discarded = Discarded::default();
    discard_in::<DB>(conn, planned.id, "1 = 1", then, &mut discarded).await?;
    if discarded.out_of_turn > 0 {
        return Ok(Disposition::OutOfTurn);
    } else if discarded.letters == 0 {
        return Ok(Disposition::Changed);
    }
    skipped.extend(planned.version.map(|_| aggregate));
    recorder.write::<DB>(conn, kind, &[subject]).await?;
    Ok(Disposition::Done)
}
