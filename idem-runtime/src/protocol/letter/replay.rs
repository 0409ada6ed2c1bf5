//! Claims a message during the replay of its dead letter. The handler that stored the letter removes its tombstones and
//! claims in one transaction, so other deliveries see the claim go from given up to done in one step.
//!
//! A replay may call several handlers, so none of them removes the letter. Each adds itself to the letter's
//! [progress](super::progress) in its own transaction, and the replayer removes the letter when all are done.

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

    /// Checks that a handler other than the letter's own may run, after it found no claim and no recorded progress.
    fn permits(self, letter: &LockedLetter, request: Request<'_>) -> Result<(), LetterError> {
        if letter.keys.is_empty() {
            return Ok(());
        }
        // Refuse until the letter's own handler has claimed its keys: the closure or the payload may be the wrong one.
        if letter.progress.passed_in != Some(self.revision) {
            return Err(LetterError::OtherMessage);
        }
        let consumer = request.consumer();
        let is_pruned = !matches!(request, Request::Message(message) if message.version.is_some());
        // Refuse if the handler's claim may have been pruned by now. If it declares no retention, but may have run in
        // the original delivery, assume one hour, which is also the default for giving a message up.
        let default_window = if letter.progress.went_on {
            Some(Duration::from_hours(1))
        } else {
            None
        };
        let window = (self.claims_last)(consumer).or(default_window);
        if is_pruned && window.is_some_and(|window| letter.age >= window) {
            let consumer = consumer.to_owned();
            return Err(LetterError::Forgotten { consumer });
        }
        Ok(())
    }
}

/// Claims within a replay. After `Ok`, the transaction must be committed even if there is no body to run.
pub(crate) async fn claim<DB: Backend>(
    conn: &mut DB::Connection,
    tx_state: &mut DB::TxState,
    request: Request<'_>,
    mut options: ClaimOptions<'_>,
    replay: Replay,
) -> Result<Decision, Error> {
    if DB::REPLAY_JOINS {
        DB::capture_state(conn, tx_state).await.map_err(Error::at_begin)?;
        options.joins = true;
    }
    let letter = LockedLetter::find::<DB>(conn, replay.id, &format!("revision = {}", replay.revision)).await;
    let mut letter = letter.map_err(Error::at_letters)?.ok_or(LetterError::Superseded)?;
    let is_own = is_for(&letter, request);
    let has_tombstones = is_own && letter.progress.passed_in.is_none();
    if has_tombstones && !release::<DB>(conn, &letter).await.map_err(Error::at_letters)? {
        return Err(LetterError::ClaimChanged.into());
    }
    let mut decision = match request {
        // Look for tombstones even if the handler has no `attempts`. Otherwise a claim that was given up would pass for
        // a duplicate, and the replay would count as done.
        Request::Message(message) => {
            let message = MessageRequest {
                has_letters: true,
                ..message.clone()
            };
            decide::<DB>(conn, tx_state, Request::Message(&message), options).await?
        }
        Request::Batch(_) => decide::<DB>(conn, tx_state, request, options).await?,
    };
    // Remove a new business key that came with a duplicate. The transaction commits, but that action was never done.
    if let Decision::Duplicate(earlier) = &decision
        && earlier.has_new_action
        && let Some(key) = request.business_key()
    {
        if has_tombstones {
            return Err(LetterError::ClaimChanged.into());
        }
        let removed = LockedClaim::remove::<DB>(conn, request.consumer(), key).await;
        removed.map_err(Error::at_letters)?;
    }
    record(&mut letter, request, &mut decision, is_own && !has_tombstones);
    if is_own {
        letter.progress.passed_in = Some(replay.revision);
    } else if decision.is_fresh() {
        replay.permits(&letter, request)?;
    }
    letter.save_progress::<DB>(conn).await.map_err(Error::at_letters)?;
    Ok(decision)
}

/// Adds the request to the letter's progress. If the progress already lists the message, changes a fresh decision to a
/// duplicate: the claim is only fresh because the earlier one was pruned.
fn record(letter: &mut LockedLetter, request: Request<'_>, decision: &mut Decision, is_done: bool) {
    match (request, &mut *decision) {
        (Request::Message(message), _) => {
            let is_new = letter.progress.insert(message.identity()) && !is_done;
            if decision.is_fresh() && !is_new {
                *decision = Decision::Duplicate(Earlier::default());
            }
        }
        // A batch cannot tell a claim that is done from one that was given up, so only its fresh messages are recorded.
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

/// Whether the letter has keys, and the request claims all of them.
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

/// Removes the tombstones of the letter's action, including those of other letters for it, which then turn out to be
/// duplicates. Returns `false` if a claim is not as the letter left it.
async fn release<DB: Backend>(conn: &mut DB::Connection, letter: &LockedLetter) -> sqlx::Result<bool> {
    for key in &letter.keys {
        let Some(mut claim) = LockedClaim::find::<DB>(conn, &letter.consumer, key).await? else {
            return Ok(false);
        };
        match (claim.take(letter.version), letter.version) {
            // The row of an aggregate is never pruned, so its version can decide even without the tombstone.
            (_, Some(_)) => {
                while claim.take(letter.version).is_some() {}
                claim.save::<DB>(conn).await?;
                letter.wake_successor::<DB>(conn, &claim).await?;
            }
            (Some(_), None) => LockedClaim::remove::<DB>(conn, &letter.consumer, key).await?,
            // The replay of another letter already did the action, so leave its claim in place.
            (None, None) if letter.business_key.as_ref() == Some(key) => {}
            (None, None) => return Ok(false),
        }
    }
    Ok(true)
}
