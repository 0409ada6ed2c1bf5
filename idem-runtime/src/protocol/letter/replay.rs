//! Claims a message during the replay of its dead letter. The message's claims carry *tombstones*, markers that say
//! that it was dead-lettered. The handler that had failed removes them and claims the message in one transaction, so
//! other deliveries see the claim go from dead-lettered to processed in one step.
//!
//! A replay may call several handlers, so none of them deletes the dead letter. Each adds itself to the dead letter's
//! [progress](super::progress) in its own transaction, and the replayer deletes the dead letter when all are done.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::claims::ClaimOptions;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::message::key::Identity;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::decide::{Decision, Earlier, decide};
use crate::protocol::letter::locked::{LockedClaim, LockedLetter};
use crate::protocol::request::{MessageRequest, Request};

/// What a handler's transaction knows about the replay that it is part of.
#[derive(Clone, Copy)]
pub(crate) struct Replay {
    id: i64,
    revision: i64,
    claims_last: fn(&str) -> Option<Duration>,
}

impl Replay {
    pub(crate) fn from_guard<DB: Backend>(guard: &ConnectionGuard<'_, DB>) -> Option<Self> {
        let (id, revision) = guard.letter()?;
        Some(Self {
            id,
            revision,
            claims_last: guard.received.as_ref()?.0.claims_last,
        })
    }

    /// Checks whether a handler other than the one that stored the dead letter may run. It is called when neither a
    /// claim nor the dead letter's progress says that this handler has processed the message.
    fn permits(self, letter: &LockedLetter, request: Request<'_>) -> Result<(), LetterError> {
        // A dead letter without keys belongs to no particular handler, so any may run.
        if letter.keys.is_empty() {
            return Ok(());
        }
        // Refuse until the handler that stored the dead letter has claimed its keys in this replay. Only that proves
        // that the replay runs the right code on the right payload.
        if letter.progress.passed_in != Some(self.revision) {
            return Err(LetterError::OtherMessage);
        }
        let consumer = request.consumer();

        // The claim of a version is never pruned.
        let may_be_pruned = !matches!(request, Request::Message(message) if message.version.is_some());
        // Refuse if the dead letter is older than this handler's retention period: the handler may have processed the
        // message, and its claim may have been pruned since. If the handler declares no retention, but may have run in
        // the original delivery, assume one hour, which is also the default time after which a failing message is
        // dead-lettered.
        let default_window = if letter.progress.went_on {
            Some(Duration::from_hours(1))
        } else {
            None
        };
        let window = (self.claims_last)(consumer).or(default_window);
        if may_be_pruned && window.is_some_and(|window| letter.age >= window) {
            let consumer = consumer.to_owned();
            return Err(LetterError::Forgotten { consumer });
        }
        Ok(())
    }
}

/// Claims a message while its dead letter is being replayed, and records the progress in that letter. Returns whether
/// the handler has to run. After `Ok`, the transaction must be committed even if it does not.
pub(crate) async fn claim<DB: Backend>(
    conn: &mut DB::Connection,
    tx_state: &mut DB::TxState,
    request: Request<'_>,
    mut options: ClaimOptions<'_>,
    replay: Replay,
) -> Result<Decision, Error> {
    // Other statements precede the claim here. Some databases then have to claim as if in a caller's transaction.
    if DB::REPLAY_JOINS {
        DB::capture_state(conn, tx_state, false)
            .await
            .map_err(Error::at_begin)?;
        options.joins = true;
    }

    // Lock the dead letter. If its revision has changed, an operator or another replay has taken it over.
    let letter = LockedLetter::find::<DB>(conn, replay.id, &format!("revision = {}", replay.revision)).await;
    let mut letter = letter.map_err(Error::at_letters)?.ok_or(LetterError::Superseded)?;

    // A replay may call several handlers. The one that stored the dead letter (`is_own`) left tombstones on its claims,
    // which refuse the message. Remove them, unless an earlier replay got past this handler and so already did.
    let is_own = is_for(&letter, request);
    let has_tombstones = is_own && letter.progress.passed_in.is_none();
    if has_tombstones && !release::<DB>(conn, &letter).await.map_err(Error::at_letters)? {
        return Err(LetterError::ClaimChanged.into());
    }
    let mut decision = match request {
        // Set `has_letters` even if the handler has no `attempts`, so that an existing claim is checked for a dead
        // letter's marker. Otherwise a dead-lettered message would pass for a duplicate, and the replay would count as
        // done.
        Request::Message(message) => {
            let message = MessageRequest {
                has_letters: true,
                ..message.clone()
            };
            decide::<DB>(conn, tx_state, Request::Message(&message), options).await?
        }
        Request::Batch(_) => decide::<DB>(conn, tx_state, request, options).await?,
    };
    // A claim that this handler committed before it failed does not show that the work is done. Keep the dead letter until
    // an operator has forgotten that claim.
    let committed = letter
        .progress
        .take_committed_claim(request.consumer(), &request.name());
    if let Some(claim) = &committed
        && !decision.is_fresh()
    {
        return Err(claim.error());
    }

    // If the message is a duplicate but its business key had no claim, delete the claim that was just inserted for that
    // key. A replay commits even for a duplicate, and the claim would stand for work that no handler did.
    if let Decision::Duplicate(earlier) = &decision
        && earlier.has_new_action
        && let Some(key) = request.business_key()
    {
        // The tombstones were just removed, so the message should have been new.
        if has_tombstones {
            return Err(LetterError::ClaimChanged.into());
        }
        let removed = LockedClaim::remove::<DB>(conn, request.consumer(), key).await;
        removed.map_err(Error::at_letters)?;
    }

    // Note that this handler has processed the message. If an earlier replay noted that, it becomes a duplicate.
    let is_done = is_own && !has_tombstones && committed.is_none();
    record(&mut letter, request, &mut decision, is_done);

    // Any other handler may run only after the letter's own, and only if its claim cannot have been pruned.
    if is_own {
        letter.progress.passed_in = Some(replay.revision);
    } else if decision.is_fresh() {
        replay.permits(&letter, request)?;
    }
    letter.save_progress::<DB>(conn).await.map_err(Error::at_letters)?;
    Ok(decision)
}

/// Records in the dead letter's progress that this handler has processed the message. If the progress already says so,
/// changes a fresh decision to a duplicate: the claim could only be inserted because the earlier one was pruned.
///
/// `is_done` says that the handler is known to have processed the message, whatever the progress lists.
fn record(letter: &mut LockedLetter, request: Request<'_>, decision: &mut Decision, is_done: bool) {
    match (request, &mut *decision) {
        (Request::Message(message), _) => {
            let is_new = letter.progress.insert(message.identity()) && !is_done;
            if decision.is_fresh() && !is_new {
                *decision = Decision::Duplicate(Earlier::default());
            }
        }
        // Record only the messages whose claims this batch has inserted. For an existing claim, a batch cannot tell
        // whether the message was processed or dead-lettered.
        (Request::Batch(batch), Decision::FreshOf(fresh)) => {
            for (message, is_fresh) in batch.messages.iter().zip(fresh) {
                let action = Identity {
                    consumer: batch.consumer,
                    key: message.key.as_str(),
                    version: None,
                };
                *is_fresh = *is_fresh && letter.progress.insert(action);
            }
        }
        (Request::Batch(_), _) => {}
    }
}

/// Whether the request comes from the handler that stored the dead letter: it has the same consumer and version, and
/// claims all of the dead letter's keys. Always false for a dead letter without keys.
fn is_for(letter: &LockedLetter, request: Request<'_>) -> bool {
    let (keys, version): (Vec<&str>, _) = match request {
        Request::Message(message) => {
            let keys = message.places().iter().map(|claim| claim.key).collect();
            (keys, message.identity().version)
        }
        Request::Batch(batch) => (batch.messages.iter().map(|entry| entry.key.as_str()).collect(), None),
    };
    let is_claimed = |key: &String| keys.contains(&key.as_str()) && version == letter.version;
    !letter.keys.is_empty() && letter.consumer == request.consumer() && letter.keys.iter().all(is_claimed)
}

/// Removes the tombstones (the markers of a dead letter) from the message's claims, so that it can be claimed again.
/// Other dead letters with the same key and version lose their tombstones too, and their replays then find a duplicate.
/// Returns `false` if a claim has changed since the dead letter was stored.
async fn release<DB: Backend>(conn: &mut DB::Connection, letter: &LockedLetter) -> sqlx::Result<bool> {
    for key in &letter.keys {
        let Some(mut claim) = LockedClaim::find::<DB>(conn, &letter.consumer, key).await? else {
            return Ok(false);
        };
        match (claim.take(letter.version), letter.version) {
            // For a versioned key, keep the row and remove only this version's tombstones, if there are any. Such a row
            // is never pruned, so its stored version still decides whether the message may run.
            (_, Some(_)) => {
                while claim.take(letter.version).is_some() {}
                claim.save::<DB>(conn).await?;
                letter.wake_successor::<DB>(conn, &claim).await?;
            }
            (Some(_), None) => LockedClaim::remove::<DB>(conn, &letter.consumer, key).await?,
            // The claim of the business key has no tombstone, because the replay of another dead letter with that
            // business key has already done the work. Leave the claim in place.
            (None, None) if letter.business_key.as_ref() == Some(key) => {}
            (None, None) => return Ok(false),
        }
    }
    Ok(true)
}
