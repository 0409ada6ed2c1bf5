//! Keeps a message that finds its business key or its version given up by another message.

use crate::database::dialect::{BoxFuture, Dialect};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::letter::LetterError;
use crate::failures::counts::Count;
use crate::failures::give_up::{GiveUp, Why};
use crate::protocol::connection::Link;
use crate::protocol::request::MessageRequest;
use crate::verdict::received::Received;

/// Whether a claim that failed like this has met the tombstone of another message, or may have.
pub(crate) fn may_be(message: &MessageRequest<'_>, error: &Error) -> bool {
    match error {
        Error::Letter(LetterError::ActionGivenUp) => true,
        Error::GivenUp { .. } => message.id().is_none(),
        _ => false,
    }
}

/// Gives the message a letter unless it has one. Returns the delivery's error, which is [`Error::GivenUp`] only then.
pub(crate) fn keep<'a, DB: Dialect>(
    link: Option<&'a mut Link<'_, DB>>,
    message: &'a MessageRequest<'_>,
    received: &'a Received,
) -> BoxFuture<'a, Error> {
    Box::pin(async move {
        let Some(link) = link.filter(|link| link.is_usable()) else {
            return overtaken();
        };
        let give_up = GiveUp {
            message,
            received,
            started: received.0.arrived,
            has_held_claim: false,
            why: Why::Follows,
            error: "another message with its business key or its version was given up, so this one has not run",
            count: Count::default(),
        };
        match give_up.run(link).await {
            Ok((_, Some(tombstone))) => Error::given_up(tombstone),
            Ok((_, None)) => overtaken(),
            Err(error) => error,
        }
    })
}

fn overtaken() -> Error {
    LetterError::Overtaken(Cause::of_order()).into()
}
