//! Keeps the payload of a message that arrives again with other content while it has a dead letter.
//!
//! The producer may have corrected the message. The new payload is stored in the audit table `idem_history`, and
//! changes nothing until an operator chooses it as the dead letter's payload.

use crate::backend::Backend;
use crate::error::Error;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::message::key::EncodedKey;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::letter::locked::claim_row;
use crate::protocol::request::MessageRequest;

/// The most differing payloads that are kept for one dead letter, when its message arrives again. The limit is low
/// because each new payload is compared with all earlier ones.
const MOST_COPIES: usize = 20;

/// Keeps the payload of a message that arrived again while it has a dead letter. The payload goes into the history
/// table, unless it is already there or in the dead letter. Returns `false` if the payload is new and the history
/// cannot take it, so that it needs a dead letter of its own.
pub(super) async fn keep<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    message: &MessageRequest<'_>,
    payload: &[u8],
) -> Result<bool, Error> {
    // Find the message's dead letters. If it has no id or no dead letter, there is nothing to attach a copy to.
    let Some(id) = message.id() else { return Ok(true) };
    let select = format!(
        "SELECT id, payload, corrected FROM idem_dead_letters WHERE {} AND version IS NULL AND state <> 'archived' ORDER BY id",
        claim_row(DB::SYNTAX, message.consumer, id)
    );
    let letters = autonomous::run(guard, &select).await?.rows;
    let mut stored = letters
        .iter()
        .flat_map(|row| [row.optional_bytes(1), row.optional_bytes(2)]);
    let is_payload =
        |stored: sqlx::Result<Option<Vec<u8>>>| stored.is_ok_and(|bytes| bytes.as_deref() == Some(payload));
    let Some(first) = letters.first() else {
        return Ok(true);
    };

    // Nothing is lost if a dead letter has this payload, as its original or as an operator's correction.
    if payload.is_empty() || stored.any(is_payload) {
        return Ok(true);
    }

    // The recorder writes to the history table, and is inactive if that cannot be used.
    let letter = first.number(0).map_err(Error::at_letters)?;
    let recorder = Recorder::new(guard, "the producer").await?;
    if !recorder.is_active {
        return Ok(false);
    }

    // Compare with the copies that the history already has. Only those of the same length are fetched.
    let select = format!(
        "SELECT CASE WHEN length(replacement) = {} THEN replacement END FROM idem_history WHERE letter = {letter} AND action = '{}'",
        payload.len(),
        Action::Copy.name()
    );
    let copies = autonomous::run(guard, &select).await?.rows;
    if copies.iter().any(|row| is_payload(row.optional_bytes(0))) {
        return Ok(true);
    }

    if copies.len() >= MOST_COPIES {
        return Ok(false);
    }

    // Add the payload to the history, as a replacement that the producer sent for the first dead letter.
    let subject = Subject {
        business_key: message.business_key.as_ref().map(EncodedKey::as_str).map(str::to_owned),
        letter: Some(letter),
        ..Subject::message(Some(message.consumer), id)
    };

    let nesting = autonomous::begin(guard).await?;
    let written = recorder
        .write_with::<DB>(guard.connection(), Action::Copy, &subject, [&[], payload])
        .await;
    autonomous::end(guard, nesting, written.map_err(Error::at_letters)).await?;
    Ok(true)
}
