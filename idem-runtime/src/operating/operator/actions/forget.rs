//! Removes a message's claims, so that its next delivery runs again.

pub(crate) mod period;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::operating::operator::Operator;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition, Objection, ObjectionKind};
use crate::operating::operator::entry::{Claim, State};

/// The claims that are about to be removed.
#[derive(Debug)]
pub struct ForgetPlan {
    claims: Vec<Claim>,
    /// Whether the consumer has any claim for a business key.
    has_business_keys: bool,
}

impl ForgetPlan {
    /// Describes what removing the claims would do, in whole sentences. Backticks mark code.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let Some(Claim { consumer, key, .. }) = self.claims.first() else {
            return Vec::new();
        };
        let any = |holds: fn(&Claim) -> bool| self.claims.iter().any(holds);
        let runs_again = format!(
            "The next delivery of this message to `{consumer}` runs again. What the handler did before is not undone. \
             This does not redeliver the message: only the broker can do that."
        );
        let business_key = format!(
            "`{consumer}` has business keys. As long as this message's business key has a claim, the message is still a \
             duplicate; `idem forget {consumer} KEY --business` removes that claim."
        );
        let sentences = [
            (true, &*runs_again),
            (
                any(Claim::is_aggregate),
                "This claim holds the latest version of an aggregate. Without it, any version counts as new, even an \
                 older one.",
            ),
            (
                any(|claim| claim.result.is_some()),
                "The stored result is removed with it; duplicates get what the next run returns.",
            ),
            (
                any(|claim| claim.state == State::Discarded),
                "Its dead letter was discarded. Without the claim, a late copy can take effect after all.",
            ),
            (
                key.starts_with('|'),
                "The claim of the message's own key stays. As long as it exists, a redelivery is still a duplicate.",
            ),
            (self.has_business_keys && !key.starts_with('|'), &*business_key),
        ];
        let sentences = sentences.into_iter().filter(|(applies, _)| *applies);
        sentences.map(|(_, sentence)| sentence.to_owned()).collect()
    }
}

/// Objects if any of these claims belongs to a dead-lettered message.
fn refuse_given_up(claims: &[Claim]) -> Result<(), Objection> {
    if claims.iter().any(|claim| claim.state == State::GivenUp) {
        let what =
            "a message with this key was dead-lettered, and its dead letter cannot be replayed without the claim";
        return Err(
            ObjectionKind::Conflict.because(what, "replay the dead letter, or drop it before you forget the claim")
        );
    }
    Ok(())
}

fn failed(error: sqlx::Error) -> Error {
    Error::database(Step::Prune)(error)
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to remove the claims that [`Operator::find`] has returned for one consumer and key.
    pub async fn plan_forget(&self, claims: &[Claim]) -> Result<ForgetPlan, ActionError> {
        refuse_given_up(claims)?;
        let operator = Operator::new(&self.pool);
        let mut has_business_keys = false;
        for claim in claims {
            has_business_keys |= operator
                .has_business_keys(claim.table, &claim.consumer)
                .await
                .map_err(failed)?;
        }
        Ok(ForgetPlan {
            claims: claims.to_vec(),
            has_business_keys,
        })
    }

    /// Removes each claim of the plan, unless it was rewritten after the plan was made. A newer claim belongs to
    /// another delivery, and stays.
    pub async fn apply_forget(&self, plan: &ForgetPlan) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Prune).await?;
        let operator = Operator::new(&self.pool);
        let mut applied = Applied::new(recorder.is_active);
        for (index, claim) in (0..).zip(&plan.claims) {
            let mut disposition = Disposition::Done;
            if !remove(&operator, claim, &recorder).await.map_err(failed)? {
                // Nothing was deleted. Read the claim again to tell whether it is gone, rewritten or dead-lettered.
                let now = operator
                    .find(claim.table, &claim.consumer, &claim.key)
                    .await
                    .map_err(failed)?;
                refuse_given_up(&now)?;

                // A key may have claims on several days, so look only for this claim's day.
                let is_gone = now.iter().all(|other| other.day != claim.day);
                disposition = if is_gone {
                    Disposition::Already
                } else {
                    Disposition::Changed
                };
            }
            applied.items.push((index, disposition));
        }
        Ok(applied)
    }
}

/// Deletes the claim if its `processed_at` is unchanged, and records that in the history. Returns whether it was
/// deleted.
async fn remove<DB: Backend>(operator: &Operator<DB>, claim: &Claim, recorder: &Recorder<'_>) -> sqlx::Result<bool> {
    let sql = DB::OPERATOR_SQL;
    let delete = format!(
        "{} AND coalesce({}, '') = {}",
        Operator::<DB>::delete(claim),
        (sql.rfc3339)("processed_at"),
        (sql.text)(&claim.processed_at.rfc3339)
    );
    let mut tx = operator.begin().await?;
    let is_removed = DB::query(&mut tx, delete).await?.changed > 0;
    if is_removed {
        let subject = Subject {
            previous_state: Some(claim.state.name().to_owned()),
            ..Subject::message(Some(&claim.consumer), &claim.key)
        };
        let result = claim.result.as_deref().unwrap_or_default().as_bytes();
        recorder
            .write_with::<DB>(&mut tx, Action::Forget, &subject, [result, &[]])
            .await?;
    }
    tx.commit().await?;
    Ok(is_removed)
}
