//! Settles an effect: records the outcome that an operator learned from the effect's provider.

mod unanswered;

use std::fmt;

use serde_json::Value;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::entry::{Letter, State};
use crate::features::dead_letters::filter::Filter;
use crate::features::dead_letters::queries::select;
use crate::features::dead_letters::table::DeadLetters;
use crate::features::effects::entry::{Entry, Status};
use crate::features::effects::key::EffectKey;
use crate::features::effects::settle::{Answer, Settled, find_letters, lock, lock_letters, settle};
use crate::features::effects::table::Ledger;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::message::replay::Replay as _;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{
    ActionError, Applied, Objection, ObjectionKind, changed, listed, stamp,
};
use crate::protocol::autonomous::Transaction;

/// What an operator has found out about an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Settlement {
    /// The effect happened, and its `call` would have returned this.
    Done(Value),
    /// Like `Done`, but replaces an earlier answer: a stored result, or "not done".
    Replace(Value),
    /// The effect did not happen, and never will.
    NotDone,
    /// The effect was stranded (it happened, but its message was not processed), and the operator undid it, for example
    /// by a refund.
    Undone,
}

impl Settlement {
    /// Returns the settlement that records this entry as done: `Replace` if the entry already has an answer, and `Done`
    /// otherwise. Use it only if the operator has seen that earlier answer.
    #[must_use]
    pub fn done_after_seeing(entry: &Entry, result: Value) -> Self {
        if has_answer(entry) {
            Self::Replace(result)
        } else {
            Self::Done(result)
        }
    }

    /// Checks whether the entry's status allows this settlement. [`SettlementPlan::check`] also looks at its message.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if the status does not allow it. The objection is [doubtful](ObjectionKind::Doubtful)
    /// if [`Replace`](Self::Replace) would be allowed.
    pub fn check(&self, entry: &Entry) -> Result<(), Objection> {
        let (kind, remedy) = match (self, entry.status) {
            (_, Status::Applied) => (
                ObjectionKind::Conflict,
                "its message is processed, so there is nothing to settle",
            ),
            _ if entry.is_undone() => (ObjectionKind::Conflict, "it was undone, and stays undone"),
            (Self::Done(_), _) if has_answer(entry) => (
                ObjectionKind::Doubtful,
                "it already has an answer, which you can override",
            ),
            (Self::Done(_) | Self::Replace(_), _)
            | (Self::NotDone, Status::Unanswered | Status::Uncertain | Status::TooOld)
            | (Self::Undone, Status::Stranded) => return Ok(()),
            (Self::NotDone, _) => (
                ObjectionKind::Conflict,
                "only an effect that is unanswered, uncertain or too old can be settled that way",
            ),
            (Self::Undone, _) => (
                ObjectionKind::Conflict,
                "only a stranded effect can be settled that way",
            ),
        };
        let what = format!(
            "the effect cannot be settled as {self}, because its status is {}",
            entry.status
        );
        Err(kind.because(what, remedy))
    }

    /// Describes what this settlement means for the effect, in whole sentences.
    #[must_use]
    pub fn consequence(&self, entry: &Entry) -> &'static str {
        match self {
            Self::Done(_) | Self::Replace(_) if entry.is_replaced => {
                "The effect has a newer idempotency key by now, so the handler never gets this result. The effect \
                 becomes stranded, and its message does not call the provider again until you have undone the effect."
            }
            Self::Done(_) | Self::Replace(_) if entry.is_for_request => {
                "The provider is not called again. If the request is repeated, the handler gets your result, in place \
                 of any earlier answer."
            }
            Self::NotDone if entry.is_for_request => {
                "If the request is repeated, the provider is called again, with a new idempotency key. If the earlier \
                 call went through after all, or goes through later, the effect happens twice."
            }
            Self::Replace(_) => {
                "The provider is not called again, and the handler gets your result instead of the earlier answer. If \
                 the dead letter's payload was corrected, the existing call also counts for the new payload."
            }
            Self::Done(_) => {
                "The provider is not called again, and the handler continues with your result. If the call did not go \
                 through after all, the effect never happens."
            }
            Self::NotDone => {
                "The provider is called again, with a fresh request and a new idempotency key. If the earlier call \
                 went through after all, or goes through later, the effect happens twice."
            }
            Self::Undone => {
                "This only records that you have undone it, for example by a refund; it undoes nothing itself. If the \
                 message is delivered again, or its dead letter is replayed on its own, the provider is called again \
                 with a new idempotency key."
            }
        }
    }
}

/// Writes `done`, `not done` or `undone`.
impl fmt::Display for Settlement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Done(_) | Self::Replace(_) => "done",
            Self::NotDone => "not done",
            Self::Undone => "undone",
        })
    }
}

/// Whether the effect already has a result, or was settled as not done. The latter counts too, so that an operator is
/// warned before overriding a colleague's opposite answer.
fn has_answer(entry: &Entry) -> bool {
    entry.result.is_some() || matches!(entry.status, Status::NotDone | Status::Replaced)
}

/// An effect that is about to be settled.
#[derive(Debug)]
#[non_exhaustive]
pub struct SettlementPlan {
    /// The effect.
    pub entry: Entry,
    /// The dead letters of its message.
    pub letters: Vec<Letter>,
    /// For an unanswered call, why it may not be settled as not done yet.
    obstacle: Option<Objection>,
    stamp: String,
}

impl SettlementPlan {
    /// Checks whether the effect and its letters allow this settlement.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if the effect's status forbids it, or if the settlement is `Undone` while the message's
    /// dead letter is marked for replay. A message's unanswered call can only be settled as `NotDone` while its handler is paused or its
    /// message is dead or dropped, and once the provider's timeout has passed since the last request. An HTTP request's call only needs
    /// the latter.
    pub fn check(&self, settlement: &Settlement) -> Result<(), Objection> {
        settlement.check(&self.entry)?;
        if let (Settlement::NotDone, Some(objection)) = (settlement, &self.obstacle) {
            return Err(objection.clone());
        }
        let marked = self.letters.iter().filter(|letter| letter.state == State::Replay);
        check_marked(settlement, &marked.map(|letter| letter.id).collect::<Vec<_>>())
    }

    /// Describes what this settlement means for the effect and its message, in whole sentences.
    #[must_use]
    pub fn consequences(&self, settlement: &Settlement) -> Vec<String> {
        // Settling marks only the dead letters that this effect's consumer stored under the message's keys.
        let is_own = |letter: &Letter| {
            letter.consumer == self.entry.consumer && (letter.key.is_some() || letter.business_key.is_some())
        };
        let next = match settlement {
            Settlement::Undone => {
                "Make sure that the message is dead-lettered or no longer delivered. A handler that is already \
                 running keeps its result."
            }
            _ if self.letters.iter().any(is_own) => {
                "The message's dead letter is marked for replay, unless another of its effects was undone."
            }
            Settlement::Done(_) | Settlement::Replace(_) if self.entry.is_for_request => {
                "This call was made for an HTTP request, which is never redelivered, and settling does not run the \
                 handler. Your tables have no record of the call until the request is repeated, or another handler \
                 claims its business key. Until then, the effect is listed as stranded."
            }
            Settlement::NotDone if self.entry.is_for_request => {
                "This call was made for an HTTP request, so nothing more happens unless its client repeats it."
            }
            _ => {
                "No dead letter is marked for replay, and settling does not run the handler. The message continues on \
                 its next delivery, or when you replay its dead letter. An HTTP request continues only when it is \
                 repeated."
            }
        };
        vec![settlement.consequence(&self.entry).to_owned(), next.to_owned()]
    }

    /// Returns a snapshot of the effect's state. A web form can carry it to another process, which plans again and
    /// passes it to [`confirm`](Self::confirm).
    #[must_use]
    pub fn seen(&self) -> &str {
        &self.stamp
    }

    /// Checks that the effect still matches the [snapshot](Self::seen) of an earlier plan.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if the effect changed in the meantime.
    pub fn confirm(&self, seen: &str) -> Result<(), Objection> {
        if self.stamp == seen {
            Ok(())
        } else {
            Err(changed("effect"))
        }
    }
}

/// Refuses to settle an effect as undone while any of its message's dead letters is `marked` for replay. The two
/// requests contradict each other: the replay is meant to make the message take effect.
fn check_marked(settlement: &Settlement, marked: &[i64]) -> Result<(), Objection> {
    if *settlement == Settlement::Undone && !marked.is_empty() {
        let what = format!(
            "the effect's message is being replayed: dead letter {} is marked",
            listed(marked)
        );
        return Err(ObjectionKind::Conflict.because(
            what,
            "do not undo anything yet; wait for the replay to end, or drop the dead letter first",
        ));
    }
    Ok(())
}

/// Builds the query for one effect, with the columns that [`read`] expects. `status` is the SQL expression for a row's
/// status.
fn query(key: EffectKey, status: &str) -> String {
    format!(
        "SELECT {}, {status}, token, seen_at FROM idem_effects AS e WHERE {}",
        Entry::COLUMNS,
        key.row()
    )
}

/// Reads an effect, and a stamp that changes whenever the effect is changed or used. The stamp covers `token`, which
/// each change raises, and `seen_at`, which a delivery sets when it only reads the result.
fn read(row: &dyn Row) -> sqlx::Result<(Entry, String)> {
    let entry = Entry::read(row)?;
    let seen = format!("{} {} {}", entry.status, row.number(11)?, row.number(12)?);
    Ok((entry, stamp(&[seen.as_bytes()])))
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to settle the effect with this key.
    pub async fn plan_settlement(&self, key: EffectKey) -> Result<SettlementPlan, ActionError> {
        let status = Ledger::new(&self.pool).status().await?;
        let Some((entry, stamp)) = select(&self.pool, &query(key, &status), read).await?.pop() else {
            let remedy = "the key may belong to another deployment, or the pruner may have removed the effect";
            return Err(ObjectionKind::Missing
                .because(format!("no effect has the idempotency key {key}"), remedy)
                .into());
        };
        let mut tx = Transaction::begin(&self.pool).await?;
        let ids = find_letters::<DB>(tx.connection(), key).await;
        let letters = Filter::all().ids(tx.end(ids, Error::at_letters).await?);
        let letters = DeadLetters::new(&self.pool).list(&letters, 1000).await?;
        let obstacle = match entry.status {
            Status::Unanswered => unanswered::obstacle(&self.pool, &entry, &letters).await?,
            _ => None,
        };
        Ok(SettlementPlan {
            entry,
            letters,
            obstacle,
            stamp,
        })
    }

    /// [Checks](SettlementPlan::check) the settlement, and records it in the ledger.
    pub async fn apply_settlement(
        &self,
        plan: &SettlementPlan,
        settlement: &Settlement,
    ) -> Result<Applied, ActionError> {
        plan.check(settlement)?;
        let status = Ledger::new(&self.pool).status().await?;
        let result = match settlement {
            Settlement::Done(result) | Settlement::Replace(result) => result.encode().map_err(|error| {
                ObjectionKind::Invalid.because(
                    format!("the result cannot be stored: {error}"),
                    "provide a smaller result",
                )
            })?,
            Settlement::NotDone | Settlement::Undone => String::new(),
        };
        let recorder = self.recorder(Step::Letters).await?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let settled = settle_unchanged::<DB>(tx.connection(), plan, settlement, result, status, &recorder).await;
        tx.end(settled, Error::at_letters).await??;
        Ok(Applied::new(recorder.is_active))
    }
}

/// Locks the effect and its dead letters, and settles the effect unless it changed after the plan was made.
///
/// `result` is the settlement's result as JSON, and `status` is the SQL expression for a row's status.
///
/// The inner error is an objection, after which nothing has changed.
async fn settle_unchanged<DB: Backend>(
    conn: &mut DB::Connection,
    plan: &SettlementPlan,
    settlement: &Settlement,
    result: String,
    status: String,
    recorder: &Recorder<'_>,
) -> sqlx::Result<Result<(), Objection>> {
    let entry = &plan.entry;
    lock::<DB>(conn, entry.key).await?;
    let marked = lock_letters::<DB>(conn, entry.key).await?;

    // Object if the effect's stamp, a digest of its row, differs from the plan's. Also refuse "undone" while one of the
    // message's dead letters is marked for replay.
    let row = DB::query(conn, query(entry.key, &status)).await?.rows.pop();
    let seen = row.map(|row| read(&*row)).transpose()?.map(|(_, stamp)| stamp);
    let allowed = plan.confirm(&seen.unwrap_or_default());
    if let Err(objection) = allowed.and_then(|()| check_marked(settlement, &marked)) {
        return Ok(Err(objection));
    }

    let (answer, action) = match settlement {
        Settlement::Done(_) => (Answer::Done(result.clone()), Action::SettleDone),
        Settlement::Replace(_) => (Answer::Replace(result.clone()), Action::SettleDone),
        Settlement::NotDone => (Answer::NotDone, Action::SettleNotDone),
        Settlement::Undone => (Answer::Undone(status), Action::SettleUndone),
    };

    // Any other result means that the effect was no longer in a state that allows this settlement.
    if settle::<DB>(conn, entry.key, answer).await? != Settled::Now {
        return Ok(Err(changed("effect")));
    }

    let letters: Vec<i64> = plan.letters.iter().map(|letter| letter.id).collect();
    recorder.write_failures::<DB>(conn, &letters).await?;

    // Record the settlement in the operators' history, with the old result and the new one.
    let subject = Subject {
        effect: Some(entry.key.to_string()),
        previous_state: Some(entry.status.to_string()),
        ..Subject::message(Some(&entry.consumer), &entry.message)
    };
    let data = [
        entry.result.as_deref().unwrap_or_default().as_bytes(),
        result.as_bytes(),
    ];
    recorder.write_with::<DB>(conn, action, &subject, data).await.map(Ok)
}
