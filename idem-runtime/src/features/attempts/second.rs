//! Stores a second dead letter when a message finds that its claim belongs to another message that was dead-lettered:
//! one with the same business key or version, or with the same key and another payload. Otherwise this message's
//! payload would be lost.

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::letter::LetterError;
use crate::features::dead_letters::give_up::{GiveUp, Why};
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::request::MessageRequest;
use crate::verdict::received::Received;

/// Whether this error of a claim may mean that a different message with the same key, business key or version was
/// dead-lettered. The present message may then need a dead letter of its own.
pub(crate) fn may_be(message: &MessageRequest<'_>, error: &Error) -> bool {
    match error {
        Error::Letter(LetterError::ActionGivenUp) => true,
        Error::GivenUp { is_discarded, .. } => message.id().is_none() || !is_discarded,
        _ => false,
    }
}

entry! {
    /// Stores the message as a dead letter, unless it already is one. Returns the error for the delivery, which is
    /// [`Error::GivenUp`] only if the message has a letter now.
    pub(crate) fn keep<'a, DB: Backend>(
        guard: &'a mut Option<ConnectionGuard<'_, DB>>,
        pool: &'a Pool<DB>,
        message: &'a MessageRequest<'_>,
        received: &'a Received,
    ) -> BoxFuture<'a, Error> {
        Box::pin(store(guard, pool, message, received))
    }
}

async fn store<DB: Backend>(
    guard: &mut Option<ConnectionGuard<'_, DB>>,
    pool: &Pool<DB>,
    message: &MessageRequest<'_>,
    received: &Received,
) -> Error {
    // Use the delivery's connection, or take one if it has none. If it is broken, return a transient error
    // (`overtaken`), so that the message is delivered again.
    let guard = match guard {
        Some(guard) if guard.is_usable() => guard,
        Some(_) => return overtaken(),
        None => match ConnectionGuard::acquire(pool).await {
            Ok(new) => guard.insert(new),
            Err(error) => return error,
        },
    };

    let error = "another message with its business key or its version was given up, so this one has not run";
    match GiveUp::new(message, received, Why::Follows, error).run(guard).await {
        // A tombstone is the mark that a dead letter leaves on the message's claim.
        Ok((_, Some(tombstone))) => Error::given_up(tombstone),
        // The other message's dead letter has gone meanwhile, so deliver this one again.
        Ok((_, None)) => overtaken(),
        Err(error) => error,
    }
}

fn overtaken() -> Error {
    LetterError::Overtaken(Cause::out_of_order()).into()
}
