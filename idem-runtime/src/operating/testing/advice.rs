//! The advice that a proof prints with each finding: its usual cause, and what to do about it.

pub(crate) const FRESH: &str = "`fresh` must reset everything that the handler changes and `state` reads, so that every step starts from the same state.";
pub(crate) const STATE: &str = "`state` must succeed at any time, even before the first delivery.";
pub(crate) const FAILS: &str = "The handler must succeed once before anything can be proven about it.";
pub(crate) const DROPPED: &str = "The handler ignores a database error and continues. Return the error with `?`. If a \
    statement may fail, run it in a savepoint (`idem::savepoint`): what it writes is then not part of the effect.";
pub(crate) const NO_CLAIM: &str = "`deliver` must call a handler (`#[idempotent]`, `idem::once`, `idem::claim`) on its own task: what it spawns is not seen.";
pub(crate) const OPEN: &str = "A claim must end in `commit()` or `rollback()` before `Ok` acknowledges the message; it must not be leaked or just dropped.";
pub(crate) const NO_EFFECT: &str =
    "Either `state` does not read what the handler changes, or the handler acknowledges what it has not committed.";
pub(crate) const KEY: &str = "The key must be the same in all deliveries of a message: build it from what the producer has sent, and let `deliver` deliver the \
    same message each time.";
pub(crate) const MEMORY: &str = "Some state survives the fresh start. It may be a `static`, a cache or a counter in \
    the process, which a rollback does not undo and other processes do not have: keep it in the database, or let \
    `fresh` reset it if it is not the handler's. Or it may be the claim of a task that `deliver` spawns, which is \
    not seen.";
pub(crate) const LEAK: &str = "A connection or a transaction was taken from the pool and never returned, for example because of `std::mem::forget`.";
pub(crate) const OUTSIDE: &str = "Something was done outside of the delivery's transaction. The usual culprit is a write that bypasses `tx`: through a pool, on another \
    connection, or before the claim. Write in the handler's transaction. Make a call to another system an `#[effect]`, or \
    write an outbox row. If the difference is an id or a time that the database generates, leave it out of `state`.";
pub(crate) const CALLED_AGAIN: &str = "A call whose result was not stored has acted twice, or has come back with another result. A keyed provider is called \
    again, so `call` must send `key` as the idempotency key; if the provider ignores keys, declare `Provider::once()`. `find` must return what `call` \
    would have. Let `state` count what the provider has done, not how often it was asked.";
pub(crate) const FIND: &str = "The call has succeeded, so `find` must return `Found::Done`; otherwise the effect ends uncertain, or happens twice. Send the \
    key with the request, and search for it in the same form. The provider in a proof must show a call at once.";
pub(crate) const LOST: &str = "The message was acknowledged with `Ok`, so it will not be delivered again.";
pub(crate) const ENDLESS: &str = "Nothing further was tried. Does the handler take a second connection while the pool has none left, or wait for its own lock? \
    Was it cancelled in your own `begin()`, which leaves that transaction open on its connection (MySQL, and PostgreSQL with sqlx 0.9.0)? \
    If it is just slow, raise `time_limit`.";
pub(crate) const CANNOT_REFUSE: &str = "Writes are refused by triggers that the proof creates and drops. Run it as a user who may create triggers and, on \
    PostgreSQL, temporary tables, while nothing else writes to the handler's tables; or skip these steps with `without_refused_writes()`.";
pub(crate) const CLAIMS: &str = "The claims of the proof's message are removed before each step.";
pub(crate) const TRIGGERS: &str =
    "Drop the triggers whose names begin with `idem_refuse_`; they do nothing unless a session variable is set.";
pub(crate) const REDELIVERY: &str = "A delivery after this one must succeed, by running again or as a duplicate.";
pub(crate) const PANICS: &str = "The handler panics when it loses the connection. The broker gets the message back, but the consumer may die with it: return the error.";
pub(crate) const JUDGED: &str = "A lost connection is not the message's fault, but a consumer that asks `idem::is_transient` would send this message to the dead letters. Keep \
    the error of idem or sqlx in the chain of sources (`#[from]`, not its text).";
