//! Recognises a closed or exhausted pool in a chain of sources.
//!
//! Programs match `sqlx::Error::PoolClosed` and `PoolTimedOut`, so the library's errors convert to exactly these. They
//! have no fields that could carry the original, so nothing tells the library's pool from one that the body used.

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

/// The library's error that stands for the pool's error at the end of this chain, if there is one.
pub(super) fn error(error: &(dyn StdError + 'static)) -> Option<&'static Error> {
    // Behind `#[error(transparent)]`, only the text remains of a variant without a source. Not recognising it there
    // would make an outage a permanent error. The text to compare with comes from sqlx, so it follows sqlx's version.
    let text = links(error).last()?.to_string();
    let is_it = |known: &&Error| known.source().is_some_and(|source| source.to_string() == text);
    ERRORS.iter().find(is_it)
}

/// As [`error`], but returns sqlx's own error.
pub(super) fn source(chain: &(dyn StdError + 'static)) -> Option<&'static sqlx::Error> {
    error(chain)?.source()?.downcast_ref()
}
