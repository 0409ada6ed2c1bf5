//! `claim`: a delivery whose caller holds the open transaction, and ends it.

use std::ops::{Deref, DerefMut};

use crate::backend::Backend;
use crate::backend::claims::ClaimKey;
use crate::error::Error;
use crate::error::body::BodyError;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::message::key::Key;
use crate::message::replay::Replay;
use crate::message::time::day::Day;
use crate::message::value::InvalidValue;
use crate::protocol::claimant::Claimant;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::driver::{Begin, Driver, EarlyExit, Hold, SourceAnswer};
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Source;
use crate::protocol::steps::{Body, Nesting, Steps};
use crate::protocol::trace::Trace;
use crate::util::erased::erased;

/// Claims a message without the attribute: begins a transaction and inserts the claim as its first statement.
///
/// The claim is the row that records that `consumer` has processed `key`. If the message is new, you get the open
/// transaction. Write on it and commit it, so that the claim and your writes take effect together.
///
/// Prefer the attribute or [`once`](crate::once()), unless your code has to hold the transaction and commit it itself.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// use idem::Claimed;
///
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str) -> Result<(), Box<dyn std::error::Error>> {
/// match idem::claim(pool, "billing", event_id).await? {
///     Claimed::Fresh(mut claim) => {
///         sqlx::query("UPDATE accounts SET credits = credits + 1").execute(&mut *claim).await?;
///         claim.commit().await?;
///     }
///     _ => {} // an earlier delivery did it
/// }
/// // Acknowledge here.
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Error::InvalidConsumer`] and [`Error::InvalidKey`] before a connection is taken, otherwise the database's errors.
/// Nothing stays claimed.
pub async fn claim<'c, S, DB, K>(source: S, consumer: &str, key: K) -> Result<Claimed<'c, DB>, Error>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
    K: Key,
{
    let request = request_of(consumer, &key)?;
    claim_on(source, &request).await
}

/// Builds the request for a key. An invalid request is logged as a failed delivery.
pub(crate) fn request_of<'a>(consumer: &'a str, key: &impl Key) -> Result<MessageRequest<'a>, Error> {
    let request = MessageRequest::for_key(consumer, key).map_err(Error::from);
    request.inspect_err(|error| Trace::refused(consumer, error))
}

pub(crate) async fn claim_on<'c, DB: Backend>(
    source: impl Source<'c, Database = DB>,
    message: &MessageRequest<'_>,
) -> Result<Claimed<'c, DB>, Error> {
    Ok(match start(source, Request::Message(message)).await? {
        ClaimResult::Fresh(claim, _) => Claimed::Fresh(claim),
        ClaimResult::Ended(decision, trace) => {
            trace.skipped(&decision);
            match decision {
                Decision::Stale => Claimed::Stale,
                Decision::Duplicate(Earlier { value: Some(value), .. }) => Claimed::Replayed(StoredValue(value)),
                _ => Claimed::Duplicate,
            }
        }
    })
}

/// The result of beginning and claiming.
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub(crate) enum ClaimResult<'c, DB: Backend> {
    /// The body has to run. Holds the open claim and, for a batch, whether each message is new and not a duplicate.
    Fresh(Claim<'c, DB>, Vec<bool>),
    /// The body must not run, for example because the message is a duplicate. The caller still has to end the `Trace`,
    /// which reports the delivery to logs and metrics.
    Ended(Decision, Trace),
}

pub(crate) async fn start<'c, DB: Backend>(
    source: impl Source<'c, Database = DB>,
    request: Request<'_>,
) -> Result<ClaimResult<'c, DB>, Error> {
    let trace = Trace::start(request);
    let mut driver = Driver::new();
    let taken = driver.look_up(source, request, Begin::Pipelined);
    start_with(&mut driver, taken, request, trace).await
}

/// Like [`start`], but skips the in-memory cache of processed keys, which the caller has already checked. If the
/// message is new, the connection moves from the driver into the returned claim.
pub(crate) async fn start_with<'c, DB: Backend>(
    driver: &mut Driver<'c, DB>,
    taken: SourceAnswer<'c, 'c, DB>,
    request: Request<'_>,
    trace: Trace,
) -> Result<ClaimResult<'c, DB>, Error> {
    // Begin and claim. `fresh` says which messages of a batch are new. `Skipped` means that there is no body to run, as
    // for a duplicate.
    let (level, trace, fresh) = match driver.start(taken, request, trace, Hold::Connection).await {
        Ok(fresh) => (fresh.level, fresh.trace, fresh.messages),
        Err(EarlyExit::Skipped(decision, trace)) => return Ok(ClaimResult::Ended(decision, trace)),
        Err(EarlyExit::Failed { error, .. }) => return Err(error),
    };
    let guard = driver.slot.guard.take().ok_or_else(Error::transaction_lost)?;
    let keys = request.keys_with_value().into_iter();
    let claim = Claim {
        level,
        trace,
        consumer: request.consumer().to_owned(),
        key: request.message_name().map(str::to_owned),
        keys: keys.map(|claim| (claim.day, claim.key.to_owned())).collect(),
        #[cfg(feature = "outbox")]
        events: request.pending(&fresh, guard.route.clone()),
        guard,
    };
    Ok(ClaimResult::Fresh(claim, fresh))
}

/// The result of [`claim`].
#[must_use = "a fresh claim must be committed; dropping it rolls it back, and the message counts as not processed"]
#[allow(clippy::large_enum_variant, reason = "the large variant is the usual one")]
pub enum Claimed<'c, DB: Backend> {
    /// The message is new. Do its work on the claim and commit it.
    Fresh(Claim<'c, DB>),
    /// An earlier delivery has committed the message. Acknowledge it.
    Duplicate,
    /// An earlier delivery has committed the message and stored this value. Only for a [`Delivery`](crate::Delivery)
    /// that asks for it (`Delivery::replaying`). Acknowledge it.
    Replayed(StoredValue),
    /// A newer version was already applied. Only for a [`Delivery`](crate::Delivery) with a
    /// [`version`](crate::Delivery::version). Acknowledge the message.
    Stale,
}

/// The value that an earlier delivery stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredValue(String);

impl StoredValue {
    /// Decodes the value.
    ///
    /// # Errors
    ///
    /// [`InvalidValue::Decode`] if it cannot be read as a `T`; the message was processed all the same.
    pub fn decode<T: Replay>(&self) -> Result<T, Error> {
        Ok(T::decode(&self.0)?)
    }

    /// The value's JSON.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.0
    }
}

/// An open transaction whose first statement was the claim. It derefs to the connection. End it with
/// [`commit`](Claim::commit) or [`rollback`](Claim::rollback); dropping it rolls it back.
#[must_use = "a claim must be committed; dropping it rolls it back"]
pub struct Claim<'c, DB: Backend> {
    pub(super) guard: ConnectionGuard<'c, DB>,
    level: Nesting,
    pub(crate) trace: Trace,
    pub(super) consumer: String,
    /// The message's name in errors, or `None` for a batch.
    key: Option<String>,
    /// The claims in whose rows the handler's result can be stored: for each, its day if the table is partitioned by
    /// day, and its key.
    keys: Vec<(Option<Day>, String)>,
    #[cfg(feature = "outbox")]
    pub(super) events: Box<Pending>,
}

impl<DB: Backend> Claim<'_, DB> {
    /// Commits the claim together with what was written on it. Acknowledge only after `Ok`.
    ///
    /// # Errors
    ///
    /// [`Error::Aborted`] and [`Error::TransactionLost`] when the transaction is dead, [`Error::CommitUnknown`] when
    /// the connection fails, [`Error::Database`] when the database refuses. The claim is never kept without the work,
    /// unless one of your own statements has committed it, which [`Error::ClaimCommitted`] reports.
    pub async fn commit(self) -> Result<(), Error> {
        self.end(Body::Succeeded(None)).await
    }

    /// Like [`commit`](Claim::commit), but also stores a value with the claim, for duplicates that ask for it: see
    /// [`Delivery::replaying`](crate::Delivery::replaying). Costs one more statement.
    ///
    /// # Errors
    ///
    /// Those of [`commit`](Claim::commit), and [`Error::InvalidValue`]; [`Error::Combination`] for the claim of a batch
    /// or a version, which cannot store the value of a single message. The claim is then rolled back.
    pub async fn commit_with<T: Replay>(self, value: &T) -> Result<(), Error> {
        self.commit_json(value.encode()).await
    }

    pub(crate) async fn commit_json(self, json: Result<String, InvalidValue>) -> Result<(), Error> {
        self.end(Body::Succeeded(Some(json))).await
    }

    /// Rolls the claim back: the message counts as not processed, and its next delivery is fresh. If the connection
    /// fails here, it is closed, and the database rolls back.
    ///
    /// If one of your statements has committed the claim, this logs [`Error::ClaimCommitted`]. If the claim came from a
    /// [`Received`](crate::Received), the verdict on your error is then a dead letter.
    pub async fn rollback(self) {
        self.try_rollback().await.ok();
    }

    /// Like [`rollback`](Self::rollback), but returns the error to use in place of the body's own, if that is misleading.
    #[doc(hidden)]
    pub async fn try_rollback(self) -> Result<(), Error> {
        self.end(Body::Failed(BodyError::default())).await
    }

    /// Commits or rolls back, depending on how the body has ended.
    pub(crate) async fn end(mut self, body: Body) -> Result<(), Error> {
        let received = self.guard.received.clone();
        let pool = self.guard.pool().cloned();
        let claimant = Claimant {
            consumer: &self.consumer,
            key: self.key.as_deref(),
            fresh: &[],
            fresh_keys: &[],
            received: received.as_ref(),
            pool: pool.as_ref(),
        };
        let mut steps = Steps::on(&mut self.guard, self.level).claimed_by(&claimant);
        match body {
            Body::Succeeded(value) => {
                let keys: Vec<_> = self.keys.iter().map(|(day, key)| ClaimKey { day: *day, key }).collect();
                #[cfg(feature = "outbox")]
                steps.publishes(&self.events);
                self.trace.committing();
                erased(steps.finish(value, &self.consumer, &keys, &mut self.trace)).await
            }
            Body::Failed(error) => erased(steps.fail(error, &mut self.trace)).await.map_or(Ok(()), Err),
        }
    }
}

impl<DB: Backend> Deref for Claim<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        self.guard.connection_ref()
    }
}

impl<DB: Backend> DerefMut for Claim<'_, DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.guard.connection()
    }
}
