//! Recognises a closed or exhausted pool in a chain of sources.
//!
//! Programs match `sqlx::Error::PoolClosed` and `PoolTimedOut`, so the library's errors convert to exactly these
//! variants. They have no fields that could carry the original error, so it is impossible to tell whether the library's
//! pool failed or one that the handler used.

use std::error::Error as StdError;

use crate::error::Error;
use crate::error::chain::links;
use crate::error::step::Step;

static ERRORS: [Error; 2] = [
    at_acquire(sqlx::Error::PoolClosed),
    at_acquire(sqlx::Error::PoolTimedOut),
];

const fn at_acquire(source: sqlx::Error) -> Error {
    let step = Step::Acquire;
    Error::Database { step, source }
}

/// If the source chain ends in `PoolClosed` or `PoolTimedOut`, returns the library's error for that failure to acquire
/// a connection.
pub(super) fn error(error: &(dyn StdError + 'static)) -> Option<&'static Error> {
    // Recognise the pool's error by the text of the last error in the chain. `PoolClosed` and `PoolTimedOut` have no
    // source, so behind `#[error(transparent)]` only their text remains. If it went unrecognised, an outage would count
    // as a permanent error. The expected text comes from sqlx itself, so it follows sqlx's version.
    let text = links(error).last()?.to_string();
    let has_same_text = |known: &&Error| known.source().is_some_and(|source| source.to_string() == text);
    ERRORS.iter().find(has_same_text)
}

/// As [`error`], but returns sqlx's own error.
pub(super) fn source(chain: &(dyn StdError + 'static)) -> Option<&'static sqlx::Error> {
    error(chain)?.source()?.downcast_ref()
}
