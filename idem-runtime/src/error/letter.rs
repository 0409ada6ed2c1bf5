//! Why a dead letter cannot be written or replayed.

use crate::error::cause::Cause;

/// The maximum size of a dead letter, payload and headers together: 4 MiB. A message from the inbox has no such limit.
pub const MAX_LETTER_BYTES: usize = 4 << 20;

/// Why a dead letter could not be stored or replayed. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LetterError {
    /// The tables for attempts and letters are missing or out of date. Transient.
    #[error(
        "the tables for attempts, dead letters and effects are missing or lack a column; run `idem::DeadLetters::new(&pool).migrate().await?`, or `idem migrate --letters`"
    )]
    NoTables(#[source] Cause),

    /// Payload and headers exceed [`MAX_LETTER_BYTES`]. They are never truncated. Permanent.
    #[error(
        "the message has {bytes} bytes, and a dead letter holds at most {MAX_LETTER_BYTES}; send it to the broker's own dead letters (reason: {reason})"
    )]
    TooLarge {
        /// The size of payload and headers.
        bytes: usize,
        /// Why the message was to be dead-lettered.
        reason: String,
    },

    /// The delivery is older than the redelivery window, as after a frozen process. Another delivery may have
    /// processed the message, and its claim may have been pruned since. Transient: a newer delivery can decide.
    #[error(
        "the delivery started too long ago to be given up safely: another one may have processed the message, and its claim may have been pruned; if the broker does not redeliver it, check by hand whether it took effect"
    )]
    TooLate(#[source] Cause),

    /// The payload cannot be decoded. Permanent.
    #[error("the payload cannot be decoded: {0}")]
    Decode(String),

    /// Another message with the same business key was dead-lettered, so the action is not done, and this message did
    /// not run. This message was not stored as a dead letter. A handler with `attempts` stores it instead of returning
    /// this error. Permanent.
    #[error(
        "another message with this business key was given up, so this one did not run; store it with `DeadLetters::put`, or deliver it again once that letter is replayed, or is dropped and its business key forgotten with `idem forget --business`"
    )]
    ActionGivenUp,

    /// The message was to be stored as a dead letter that waits for another message's letter, but that letter or the
    /// connection was gone by then. Transient: the next delivery decides anew.
    #[error("the message could not be stored behind the dead letter that it met; let the broker redeliver it")]
    Overtaken(#[source] Cause),

    /// In a replay, a handler with another consumer, key or version than the letter's was about to run before the
    /// letter's own. Permanent.
    #[error(
        "the handler claims another consumer, key or version than the letter has, so the message could take effect twice; replay it to its own handler first, and keep its key when you correct the payload"
    )]
    OtherMessage,

    /// In a replay, a handler after the letter's own found no claim, but the letter is too old for that to prove that
    /// the handler has never run. Permanent.
    #[error(
        "the consumer `{consumer}` may have processed the message already, because the letter is older than its `retain` is known to cover, and its claim may have been pruned; if it has not, deliver the payload to that handler as a new message; then drop the letter"
    )]
    #[non_exhaustive]
    Forgotten {
        /// The consumer name of the handler that found no claim.
        consumer: String,
    },

    /// In a replay, the message's claim is no longer the one that was dead-lettered. Permanent.
    #[error(
        "the letter's claim was removed or replaced, so its message may have been processed since; check whether it took effect, and drop the letter"
    )]
    ClaimChanged,

    /// In a replay, someone else replayed, corrected or dropped the letter after this worker read it. Permanent.
    #[error("the letter was replayed, corrected or dropped after this worker had read it")]
    Superseded,
}

impl LetterError {
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::NoTables(_) | Self::TooLate(_) | Self::Overtaken(_))
    }
}
