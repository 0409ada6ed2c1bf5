//! Gives a dead letter another payload, and marks it for replay.

use serde::de::IgnoredAny;

use crate::backend::Backend;
use crate::backend::letters::MARK;
use crate::backend::query::Row;
use crate::error::Error;
use crate::error::letter::MAX_LETTER_BYTES;
use crate::error::step::Step;
use crate::features::dead_letters::entry::Contents;
use crate::features::dead_letters::filter::Filter;
use crate::features::dead_letters::queries::select;
use crate::features::dead_letters::table::DeadLetters;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Recorder;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::letters::plan::{LetterAction, LetterPlan, out_of_order, repeats_undone};
use crate::operating::operator::actions::letters::row::{PlannedLetter, lock};
use crate::operating::operator::actions::outcome::{
    ActionError, Applied, Disposition, Objection, ObjectionKind, changed,
};
use crate::protocol::autonomous::Transaction;
use crate::protocol::letter::locked::fill;
use crate::util::decode::without_byte_order_mark;

/// The most earlier corrections, of the same length, that a new payload is compared with to detect a mix-up.
const MOST_COMPARED: u32 = 100;

/// A letter that is about to be corrected.
#[derive(Debug)]
#[non_exhaustive]
pub struct CorrectionPlan {
    /// The letter, with the payload that would be replaced.
    pub contents: Contents,
    planned: PlannedLetter,
    warnings: Vec<String>,
}

impl CorrectionPlan {
    /// Describes what the correction would do, in whole sentences.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let text = "The handler gets the corrected payload, which must have the same key. The dead letter keeps the \
            original until the replay succeeds.";
        vec![text.to_owned()]
    }

    /// Describes the consequences that may cost money, in whole sentences.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        self.warnings.clone()
    }

    /// Returns a snapshot of the letter's state. A web form can carry it to another process, which plans again and
    /// passes it to [`confirm`](Self::confirm).
    #[must_use]
    pub fn seen(&self) -> String {
        self.planned.word()
    }

    /// Checks that the letter still matches the [snapshot](Self::seen) of an earlier plan.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if the letter changed in the meantime.
    pub fn confirm(&self, seen: &str) -> Result<(), Objection> {
        if self.seen() == seen {
            Ok(())
        } else {
            Err(changed("dead letter"))
        }
    }

    /// Returns the original payload and the current one. They are the same unless the dead letter was corrected before.
    fn payloads(&self) -> [&[u8]; 2] {
        let current = self.contents.received.payload();
        [self.contents.original.as_deref().unwrap_or(current), current]
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to correct the letter with this id.
    pub async fn plan_correction(&self, id: i64) -> Result<CorrectionPlan, ActionError> {
        // Read the dead letter's stamp (a digest that detects changes) before its contents. If it changes between the
        // two reads, the stamp is then outdated, and applying the plan fails instead of overwriting a change that
        // nobody saw.
        let query = format!(
            "SELECT {} FROM idem_dead_letters WHERE id = {id}",
            PlannedLetter::COLUMNS
        );
        let planned = select(&self.pool, &query, PlannedLetter::read).await?.pop();
        let Some((planned, contents)) = planned.zip(DeadLetters::new(&self.pool).show(id).await?) else {
            let remedy = "a dead letter is removed once it has been replayed or dropped";
            return Err(ObjectionKind::Missing
                .because(format!("there is no dead letter {id}"), remedy)
                .into());
        };

        // A correction ends in a replay, so object if the letter's state allows none. Also find out whether the replay
        // would repeat an effect that was undone, such as a refunded charge, or come after later messages of its key.
        LetterAction::Replay(None).check(Some(planned.state))?;
        let only = Filter::all().ids([id]);
        let mut warnings = Vec::new();
        if !self.undone_among(&only).await?.is_empty() {
            warnings.push(repeats_undone(&id.to_string()));
        }
        warnings.extend(out_of_order(&self.ordered_among(&only).await?));
        Ok(CorrectionPlan {
            contents,
            planned,
            warnings,
        })
    }

    /// Checks a corrected payload for the plan's letter, and objects if it is empty or too large.
    ///
    /// It raises a [doubtful](ObjectionKind::Doubtful) objection if invalid JSON would replace JSON, or if another
    /// message was already corrected to the same payload. Set `insists` to skip these two checks.
    pub async fn check_correction(
        &self,
        plan: &CorrectionPlan,
        payload: &[u8],
        insists: bool,
    ) -> Result<(), ActionError> {
        let fault = if payload.len() > MAX_LETTER_BYTES {
            Some(format!("the payload is over the limit of {MAX_LETTER_BYTES} bytes"))
        } else if payload.trim_ascii().is_empty() {
            Some("the payload is empty".to_owned())
        } else {
            None
        };
        if let Some(fault) = fault {
            return Err(ObjectionKind::Invalid
                .because(fault, "provide the whole corrected message")
                .into());
        } else if insists {
            return Ok(());
        }

        // If the original or the current payload looks like JSON, expect JSON again, unless the new one is binary.
        if plan.payloads().into_iter().any(is_meant_as_json)
            && (str::from_utf8(payload).is_ok() || is_meant_as_json(payload))
            && let Err(error) = parse(payload)
        {
            let what = format!("the corrected payload is not valid JSON: {error}");
            return Err(ObjectionKind::Doubtful.because(what, "fix the payload").into());
        }
        if let Some(other) = self.letter_corrected_to(plan, payload).await? {
            let what =
                format!("dead letter {other} had another payload, and was already corrected to this same payload");
            return Err(ObjectionKind::Doubtful
                .because(what, "check that this payload belongs to this message")
                .into());
        }
        Ok(())
    }

    /// [Checks](Self::check_correction) the payload, gives it to the letter, and marks the letter for replay.
    pub async fn apply_correction(
        &self,
        plan: &CorrectionPlan,
        payload: &[u8],
        insists: bool,
    ) -> Result<Applied, ActionError> {
        self.check_correction(plan, payload, insists).await?;

        // Correct the letter, and record that in the operators' history, in one transaction. The outer error is the
        // database's, and the inner one is an objection.
        let recorder = self.recorder(Step::Letters).await?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let corrected = correct::<DB>(tx.connection(), plan, payload, &recorder).await;
        tx.end(corrected, Error::at_letters).await??;
        // Record the replay as a job in `idem_jobs`, so that the operator can follow its progress. Ignore a failure,
        // because the correction is already committed.
        let replay = LetterPlan::new(LetterAction::Replay(None), Vec::new(), true);
        let job = self.store_job(&replay, &[(&plan.planned, "marked")]).await;
        Ok(Applied {
            job: job.unwrap_or_default(),
            items: vec![(plan.planned.id, Disposition::Done)],
            is_recorded: recorder.is_active,
        })
    }

    /// Finds another message's dead letter that was already corrected to this payload, which suggests a mix-up. Returns
    /// `None` if a letter with the same original payload got this correction: letters of one message may well share it.
    async fn letter_corrected_to(&self, plan: &CorrectionPlan, payload: &[u8]) -> Result<Option<i64>, Error> {
        let id = plan.planned.id;
        let length = payload.len();
        let query = format!(
            "SELECT id, payload, corrected FROM idem_dead_letters WHERE consumer = {} AND id <> {id} \
               AND length(corrected) = {length} ORDER BY id DESC LIMIT {MOST_COMPARED}",
            DB::SYNTAX.literal(&plan.contents.letter.consumer)
        );
        let read = |row: &dyn Row| Ok((row.number(0)?, row.optional_bytes(1)?, row.optional_bytes(2)?));
        let mut corrections = select(&self.pool, &query, read).await?;
        // Also search the history, which keeps the corrections of dead letters that no longer exist.
        let condition = format!(
            "action = '{}' AND letter <> {id} AND length(replacement) = {length}",
            Action::Correct.name()
        );
        let records = self.records(&condition, MOST_COMPARED).await?.into_iter().flatten();
        corrections
            .extend(records.map(|record| (record.letter.unwrap_or_default(), record.replaced, record.replacement)));

        // Each entry is a letter's id, its old payload and its new one. Keep those that got the same new payload.
        corrections.retain(|(_, _, new)| new.as_deref() == Some(payload));
        let own = plan.payloads();
        let is_same_message = corrections
            .iter()
            .any(|(_, old, _)| own.contains(&old.as_deref().unwrap_or_default()));
        if is_same_message {
            return Ok(None);
        }
        Ok(corrections.first().map(|(other, ..)| *other))
    }
}

/// Locks the dead letter, stores the corrected payload and marks the letter for replay, unless it changed after the
/// plan was made.
async fn correct<DB: Backend>(
    conn: &mut DB::Connection,
    plan: &CorrectionPlan,
    payload: &[u8],
    recorder: &Recorder<'_>,
) -> sqlx::Result<Result<(), Objection>> {
    let id = plan.planned.id;
    let locked = lock::<DB>(conn, &[id]).await?.pop();
    let Some((_, subject)) = locked.filter(|(now, _)| now.word() == plan.seen()) else {
        return Ok(Err(changed("dead letter")));
    };
    DB::query(conn, format!("UPDATE idem_dead_letters SET {MARK} WHERE id = {id}")).await?;
    fill::<DB>(conn, id, "corrected", payload).await?;
    recorder.write_failures::<DB>(conn, &[id]).await?;
    let data = [plan.contents.received.payload(), payload];
    recorder
        .write_with::<DB>(conn, Action::Correct, &subject, data)
        .await
        .map(Ok)
}

/// Whether a payload is valid JSON, or at least starts with `{`. The second test is needed because a dead letter's JSON
/// is often broken.
fn is_meant_as_json(payload: &[u8]) -> bool {
    without_byte_order_mark(payload).trim_ascii_start().starts_with(b"{") || parse(payload).is_ok()
}

fn parse(payload: &[u8]) -> Result<(), String> {
    let text = str::from_utf8(without_byte_order_mark(payload)).map_err(|error| error.to_string())?;
    serde_json::from_str::<IgnoredAny>(text)
        .map(drop)
        .map_err(|error| error.to_string())
}
