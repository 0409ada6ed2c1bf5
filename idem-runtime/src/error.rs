//! idem's errors, and how to tell whether a message may succeed when it is delivered again.

pub(crate) mod advice;
pub(crate) mod body;
pub(crate) mod cause;
pub(crate) mod chain;
pub(crate) mod committed;
pub(crate) mod convert;
pub(crate) mod find;
pub(crate) mod from_sqlx;
#[cfg(feature = "sea-orm")]
mod hidden;
pub(crate) mod io;
pub(crate) mod letter;
pub(crate) mod mark;
pub(crate) mod missing_day;
mod pool;
pub(crate) mod step;
pub(crate) mod transient;
mod unanswered;

pub use crate::error::cause::Cause;
#[doc(hidden)]
pub use crate::error::convert::AsError;
pub use crate::error::letter::LetterError;
pub use crate::error::mark::{Marked, Transience};
pub use crate::error::missing_day::MissingDay;
pub use crate::error::step::Step;
#[cfg(feature = "sea-orm")]
#[doc(hidden)]
pub use crate::error::transient::remember_if_transient;

use crate::message::consumer::InvalidConsumer;
use crate::message::invalid_event::InvalidEvent;
use crate::message::key::InvalidKey;
use crate::message::time::day::{Day, InvalidTime};
use crate::message::value::InvalidValue;
use crate::message::version::InvalidVersion;
use crate::util::codes;
use crate::util::finding::Report;

/// The error returned when a delivery has no [`Outcome`](crate::Outcome). This delivery applied nothing, so do not
/// acknowledge the message. There are exceptions, in which it may have applied something. After
/// [`CommitUnknown`](Error::CommitUnknown), the commit may have succeeded, and the next delivery finds out. After
/// [`TransactionLost`](Error::TransactionLost) and [`ClaimCommitted`](Error::ClaimCommitted), the handler itself may have
/// committed something.
///
/// [`is_transient`](Error::is_transient) says whether to let the broker redeliver the message or to send it to the dead
/// letters. Each variant's documentation says whether it is transient or permanent.
///
/// # Example
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str) {
/// use sqlx::SqliteConnection;
///
/// let result = idem::once(pool, "billing", event_id, async |_tx: &mut SqliteConnection| {
///     // The handler's writes go here.
///     Ok::<_, idem::Error>(())
/// })
/// .await;
///
/// match result {
///     Ok(_) => println!("processed now or earlier, so acknowledge the message"),
///     Err(idem::Error::InFlight(_)) => println!("another worker has the message, so redeliver it later"),
///     Err(error) if error.is_transient() => println!("redeliver the message: {error}"),
///     Err(error) => println!("dead-letter the message: {error}"),
/// }
/// # }
/// ```
///
/// A handler can return any error type that implements `From<idem::Error>`, such as [`sqlx::Error`] or `anyhow::Error`.
/// [`Error::find`] recovers the library's error from such a type, and [`is_transient`](crate::is_transient) accepts
/// any error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The message's key is invalid. This is detected before a connection is acquired. Permanent.
    #[error(transparent)]
    InvalidKey(#[from] InvalidKey),

    /// The consumer's name is invalid. This is detected before a connection is acquired. Permanent.
    #[error(transparent)]
    InvalidConsumer(#[from] InvalidConsumer),

    /// The message's version is invalid. This is detected before a connection is acquired. Permanent.
    #[error(transparent)]
    InvalidVersion(#[from] InvalidVersion),

    /// The message's time is invalid. This is detected before a connection is acquired. Permanent.
    #[error(transparent)]
    InvalidTime(#[from] InvalidTime),

    /// A value cannot be stored or returned to a duplicate, or a fingerprint cannot be serialized. Permanent.
    #[error(transparent)]
    InvalidValue(#[from] InvalidValue),

    /// An event cannot be published. This is detected before anything is written. Permanent.
    #[error(transparent)]
    InvalidEvent(#[from] InvalidEvent),

    /// A relay cannot start, because its publisher could never connect. Permanent.
    #[error("the publisher's settings cannot work: {0}")]
    Publisher(Box<dyn std::error::Error + Send + Sync>),

    /// A [`Delivery`](crate::Delivery) has arguments that cannot be combined. The attribute reports this at compile
    /// time. Permanent.
    #[error("these arguments cannot be combined: {0}")]
    Combination(&'static str),

    /// The message was already processed with different content: its `fingerprint` differs from that of an earlier
    /// delivery with the same key or the same business key. The producer has used a key twice, or the fingerprint has a
    /// `HashSet` or another collection without a fixed order. Permanent. Over HTTP,
    /// the response is 422 (<https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>).
    #[error(
        "a message with the same key (or business key) but different content was already processed, so this one is not a redelivery of it; the producer has used a key twice: send the message to the dead letters; {}",
        advice::UNORDERED
    )]
    Mismatch,

    /// The message's claim has a `fingerprint` of a form that this release does not know. Transient, and does not count
    /// as an attempt.
    #[error("only a newer release can compare the stored fingerprint; let the broker redeliver it, and upgrade idem")]
    UnknownFingerprint(#[source] Cause),

    /// The message was dead-lettered, by this delivery or an earlier one, so the handler no longer runs for it.
    /// Permanent. Unlike the other errors, it may be acknowledged: [`DeadLetters`](crate::DeadLetters) has the message.
    #[error(
        "the message was given up (attempts: {attempts}), and {}; acknowledge it",
        if *is_discarded { "its dead letter was dropped" } else { "is in the dead letters" }
    )]
    #[non_exhaustive]
    GivenUp {
        /// How many attempts were counted before the message was dead-lettered.
        attempts: u32,
        /// When the first of those attempts was counted, by the database's clock.
        first_at: std::time::SystemTime,
        /// Whether its dead letter has been dropped or archived.
        is_discarded: bool,
    },

    /// A dead letter could not be stored or replayed. The inner variant decides whether this is transient.
    #[error(transparent)]
    Letter(#[from] LetterError),

    /// A message that may have crashed the process has to run alone, and this delivery gave up after waiting two
    /// minutes for that. Transient.
    #[error(
        "not tried, because a message that may have crashed the process has to run alone, and the wait took too long; let the broker redeliver it"
    )]
    Suspended(#[source] Cause),

    /// An effect's `call` or `find` failed. Transient if the outcome is unknown, or if the source error is transient.
    #[error("the effect `{effect}` {}: {source}", if *is_unknown { "has an unknown outcome" } else { "was rejected" })]
    #[non_exhaustive]
    EffectFailed {
        /// The effect's name.
        effect: String,
        /// Whether the provider may have acted.
        is_unknown: bool,
        /// Whether the provider declined the call, which shows that the provider is available.
        is_declined: bool,
        /// The call's own error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },

    /// An effect may have happened, and cannot safely be called again. Permanent, until someone settles it.
    #[error("the effect `{effect}` may have happened, {reason}")]
    #[non_exhaustive]
    EffectUncertain {
        /// The effect's name.
        effect: String,
        /// The effect's idempotency key.
        key: String,
        /// Why the delivery cannot continue, such as a corrected payload or a renamed effect, and what to do.
        reason: String,
    },

    /// An effect may have happened, and its provider may have forgotten the key. Permanent, until someone settles it.
    #[error(
        "the effect `{effect}` may have happened, too long ago for its provider to recognise the key; ask the provider, and run `idem effects settle {key}`; a `find` can only rule out calls that were sent with it"
    )]
    #[non_exhaustive]
    EffectTooOld {
        /// The effect's name.
        effect: String,
        /// The effect's idempotency key.
        key: String,
    },

    /// An effect has happened, but its result cannot be stored or read. It is not called again. Permanent.
    #[error(
        "the effect `{effect}` has happened, but its result {reason}; fix the type, or supply a result with `idem effects settle {key} --done JSON --replace`"
    )]
    #[non_exhaustive]
    EffectResult {
        /// The effect's name.
        effect: String,
        /// The effect's idempotency key.
        key: String,
        /// What is wrong with the result.
        reason: String,
    },

    /// The message belongs to a day whose claims are no longer kept, so there is no way to tell whether it was
    /// processed. The handler does not run, since this may be a redelivery. Permanent: dead-letter the message, so that
    /// an operator can review it.
    #[error(
        "the message is dated {day}, but claims are only kept from {oldest} on, so there is no way to tell whether it was processed; send it to the dead letters, and if messages this old are expected, keep claims for longer (`retain`)"
    )]
    Expired {
        /// The message's day.
        day: Day,
        /// The first day whose claims are kept.
        oldest: Day,
    },

    /// The message is dated in the future, by more than a time zone can explain: its producer's clock is wrong.
    /// Permanent.
    #[error(
        "the message is dated {day}, but by the database's clock today is {today}: the producer's clock, or the unit of the message's `time`, is wrong; correct it, and send the message to the dead letters"
    )]
    TooFarAhead {
        /// The message's day.
        day: Day,
        /// Today, by the database's clock.
        today: Day,
    },

    /// The message's day has no partition, through no fault of the message. Transient: the redelivery succeeds once
    /// there is one.
    #[error("the table `processed_messages_by_day` has no partition for {day}{why}")]
    NoDay {
        /// The message's day.
        day: Day,
        /// Why the partition is missing, and what to do about it.
        why: MissingDay,
        /// Tells [`is_transient`](crate::is_transient) about this error, even through a transparent wrapper.
        #[source]
        cause: Cause,
    },

    /// The message's version skips ahead of the last one applied (`gapless`). Transient: the versions in between are
    /// still to come.
    #[error(
        "version {version} came too early: {}; let the broker redeliver it after the versions in between",
        applied.map_or_else(|| "no version of its key was applied yet".to_owned(), |applied| format!("version {applied} was applied last"))
    )]
    OutOfTurn {
        /// The message's version.
        version: i64,
        /// The last version applied for its key, if any.
        applied: Option<i64>,
        /// Tells [`is_transient`](crate::is_transient) about this error, even through a transparent wrapper.
        #[source]
        cause: Cause,
    },

    /// A delivery with an isolation level was asked to join a transaction, whose level is already set. Permanent.
    #[error(
        "the handler asks for an isolation level but was given an open transaction, whose level is already set; pass a pool or a connection, or begin that transaction at the right level and deliver to a handler without `isolation`"
    )]
    Isolation,

    /// After its [`batch`](crate::batch()) had failed, the message was not tried on its own, because the database could
    /// not be reached for the batch or for an earlier message. Transient. If the answer to the batch's COMMIT was lost,
    /// the next delivery finds out whether it took effect.
    #[error(
        "not tried on its own, because the database could not be reached for its batch or for an earlier message; let the broker redeliver it"
    )]
    NotTried(#[source] Cause),

    /// The claims table (or the partitioned one, for deliveries with a `time`) is missing or lacks a column, or (on
    /// PostgreSQL and SQLite) its key is not `(consumer, message_id)`, so it would merge or repeat messages. Transient:
    /// no message is at fault, and the redelivery succeeds once the table is fixed.
    #[error(
        "the table `processed_messages` (for handlers with `time`, `processed_messages_by_day`) is missing, lacks a column, or does not have the key (consumer, message_id); run `idem::migrate(&pool).await?` before the first delivery: it creates or upgrades the table, or says what to do if the table belongs to another program"
    )]
    Schema(#[source] Cause),

    /// The database is configured in a way that breaks a guarantee, so no delivery runs. On PostgreSQL, that is a
    /// database with an encoding other than UTF-8, where keys are merged or refused; on SQLite, `journal_mode = OFF`,
    /// where the changes of a failed delivery remain. [`migrate`](crate::migrate()) returns this for a claims table
    /// that would merge, repeat or refuse messages, or has a newer format. Transient: no message is at fault.
    #[error("the database, or its table of claims, is not fit for deliveries:\n{report}")]
    Unfit {
        /// What is wrong, and how to fix it.
        report: Report,
        /// The database's error, if a delivery found the problem.
        source: Cause,
    },

    /// The message has a claim, but another handler with the same `consumer` may have made it. Both have been called on this
    /// table of claims, and not both have `allow_shared_consumer`. Transient: no message is at fault.
    #[error("the message may not be a duplicate, because {finding}")]
    #[non_exhaustive]
    SharedConsumer {
        /// The handlers, and how to keep them apart.
        finding: String,
        /// Marks the error as transient.
        source: Cause,
    },

    /// Another worker was still processing this message when the database's lock timeout ended the wait. Transient: the
    /// redelivery finds the other worker's verdict. A lock on the whole table that outlasts the wait has the same error
    /// code. PostgreSQL can tell the two apart, and the message then says so.
    ///
    /// [`InFlight`](crate::InFlight) describes how the wait is bounded. SQLite has one writer at a time, so any other
    /// writing transaction counts as another worker; an in-memory database with a shared cache waits without bound.
    #[error("{}; let the broker redeliver it later", what_held(.0))]
    InFlight(#[source] sqlx::Error),

    /// A statement in the handler failed, its error was dropped, and PostgreSQL has aborted the transaction. COMMIT
    /// would have rolled everything back, with an answer that looks like success. Permanent: the handler needs fixing.
    #[error(
        "a statement in the handler failed and its error was dropped, so the database has aborted the transaction and nothing was applied; return the error with `?`, or run a statement that may fail in a savepoint: `idem::savepoint(&mut *tx, async |tx: &mut PgConnection| {{ .. }}).await`"
    )]
    Aborted(#[source] sqlx::Error),

    /// The delivery's transaction was gone when the handler returned `Ok`. Possible causes are a deadlock whose error
    /// was dropped, a nested `begin()` that was cancelled, a ROLLBACK TO one of the caller's savepoints, DDL on MySQL,
    /// or the handler's own COMMIT or ROLLBACK. Transient: the redelivery runs the handler again, or finds the claim if
    /// that was committed.
    ///
    /// On MySQL and SQLite, nothing that the handler wrote *after* the transaction had ended remains, with two
    /// exceptions: DDL, and writes in a caller's transaction that sqlx itself began. On PostgreSQL, where only the
    /// handler can end the transaction, by hand or with sqlx's nested `begin()`, such writes were committed statement
    /// by statement.
    #[error(
        "the delivery's transaction had ended before the handler returned Ok; return every database error with `?`, do not drop a nested `begin()` half-way, and run no COMMIT, ROLLBACK or DDL in a handler"
    )]
    TransactionLost(#[source] Cause),

    /// The caller's transaction that a delivery was to join, or that [`commit`](crate::commit) was to commit, is dead.
    /// An earlier statement in it failed on PostgreSQL and the error was dropped, a deadlock or SQLite itself rolled it
    /// back, or a nested `begin()` in it was dropped half-way; or it is not the transaction that
    /// [`begin`](crate::begin()) opened. A pooled connection with a forgotten open transaction also causes this error;
    /// that connection is closed. Transient: no message is at fault. Nothing that was delivered into the transaction is
    /// applied.
    #[error(
        "the outer transaction is aborted or has ended, because an earlier error in it was dropped or a nested `begin()` was cancelled; roll it back and let every message that was delivered into it be redelivered"
    )]
    OuterTransaction(#[source] Cause),

    /// The connection failed during COMMIT, so it is unknown whether the effect was applied. Transient: the next
    /// delivery either finds the claim or processes the message.
    #[error(
        "the connection was lost during COMMIT, so it is unknown whether the message was processed; let the broker redeliver it, and its claim will tell"
    )]
    CommitUnknown(#[source] sqlx::Error),

    /// Any other failure of the database or the connection to it; nothing was applied. The database's error code
    /// decides whether this is transient.
    #[error("{step}: {source}{}", step.remedy(source))]
    Database {
        /// What the library was doing.
        step: Step,
        /// The database's or the connection's error.
        source: sqlx::Error,
    },

    /// On MySQL and MariaDB, one of the handler's statements committed the claim, and the delivery then failed.
    /// What the handler wrote before that commit stays, and a redelivery would be a duplicate. Permanent.
    ///
    /// With `attempts`, and in a consumer, the message becomes a dead letter without a key. A replay keeps that letter
    /// until the claim is forgotten or pruned. In a [`batch`](crate::batch()), every message gets this error, including
    /// those that were duplicates.
    ///
    /// This replaces the handler's own error. A body that ends in a COMMIT of its own gets it too, because it cannot be
    /// told from one that has swallowed an error.
    #[error(
        "the handler of `{consumer}` failed after it had committed its own claim, as a script with COMMIT does, or on MySQL a stored procedure with START TRANSACTION, LOCK TABLES, or DDL such as TRUNCATE. Part of its work may be committed. Fix the handler and check what it has written. If all its writes are there, drop the dead letter. Otherwise run `idem forget` for {} and replay it, which repeats the committed part",
        key.as_ref().map_or_else(|| "the message".to_owned(), |key| format!("the message `{key}`"))
    )]
    #[non_exhaustive]
    ClaimCommitted {
        /// The handler's consumer.
        consumer: String,
        /// The message's key, or `None` for a batch.
        key: Option<String>,
        /// Lets [`Error::find`] find this error, even through a transparent wrapper.
        source: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
}

/// Describes what a delivery was waiting for when it failed with [`Error::InFlight`], for that error's message.
fn what_held(error: &sqlx::Error) -> &'static str {
    if let sqlx::Error::Io(error) = error {
        match error.kind() {
            std::io::ErrorKind::TimedOut => "the claim was still waiting for a lock or for the database",
            std::io::ErrorKind::Interrupted => {
                "the consumer is stopping, and has no time left for this message's effect"
            }
            _ => "an earlier call of this message's effect may still be under way",
        }
    } else if codes::waited_for_a_worker(error) {
        "another worker is still processing this message"
    } else {
        "the claim waited too long for a lock that is held by another delivery of this message or by a statement on the whole table"
    }
}
