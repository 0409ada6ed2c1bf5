use std::ops::{Deref, DerefMut};

use crate::database::dialect::Backend;
use crate::database::rows::Place;
use crate::error::Error;
#[cfg(feature = "outbox")]
use crate::event::pending::Pending;
use crate::message::key::Key;
use crate::message::replay::Replay;
use crate::message::time::day::Day;
use crate::message::value::InvalidValue;
use crate::protocol::connection::Link;
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::recall::OnCommit;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::session::begin::begin;
use crate::protocol::session::{Level, Session};
use crate::protocol::source::{Connecting, Source};
use crate::protocol::trace::Trace;

/// Claims a message without the attribute: begins a transaction and inserts the claim as its first statement.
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

/// The request for a key. An invalid one is reported as a failed delivery.
pub(crate) fn request_of<'a>(consumer: &'a str, key: &impl Key) -> Result<MessageRequest<'a>, Error> {
    let request = MessageRequest::of(consumer, key).map_err(Error::from);
    request.inspect_err(|error| Trace::refused(consumer, error))
}

pub(crate) async fn claim_on<'c, S, DB>(source: S, message: &MessageRequest<'_>) -> Result<Claimed<'c, DB>, Error>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
{
    Ok(match start(source, Request::Message(message)).await? {
        Started::Fresh(claim, _) => Claimed::Fresh(claim),
        Started::Ended(decision, trace) => {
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
pub(crate) enum Started<'c, DB: Backend> {
    /// For a batch, also whether each message is fresh.
    Fresh(Claim<'c, DB>, Vec<bool>),
    /// The caller ends the trace.
    Ended(Decision, Trace),
}

pub(crate) async fn start<'c, S, DB>(source: S, request: Request<'_>) -> Result<Started<'c, DB>, Error>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
{
    let trace = Trace::start(request);
    match source.recall(request).unknown() {
        Ok(on_commit) => start_on(source.connect_parked(), request, on_commit, trace).await,
        Err(decision) => Ok(Started::Ended(decision, trace)),
    }
}

/// Like [`start`], once it is clear that the database has to decide.
pub(crate) async fn start_on<'c, DB: Backend>(
    connecting: Connecting<'c, DB>,
    request: Request<'_>,
    on_commit: Option<OnCommit>,
    mut trace: Trace,
) -> Result<Started<'c, DB>, Error> {
    let started = trace.within(async {
        let mut link = connecting.await?;
        let level = begin(&mut link, request).await?;
        link.split().1.on_commit = on_commit;
        let decision = Session::on(&mut link, level).claim(request).await?;
        Ok((link, level, decision))
    });
    let (link, level, fresh) = match started.await {
        Ok((link, level, Decision::Fresh)) => (link, level, Vec::new()),
        Ok((link, level, Decision::FreshOf(fresh))) if fresh.contains(&true) => (link, level, fresh),
        Ok((_, _, ended)) => return Ok(Started::Ended(ended, trace)),
        Err(error) => {
            trace.failed(&error);
            return Err(error);
        }
    };
    trace.claimed(&fresh);
    let places = request.places_with_value().into_iter();
    let claim = Claim {
        level,
        trace,
        consumer: request.consumer().to_owned(),
        places: places.map(|place| (place.day, place.key.to_owned())).collect(),
        #[cfg(feature = "outbox")]
        events: request.pending(&fresh, link.route.clone()),
        link,
    };
    Ok(Started::Fresh(claim, fresh))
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
    pub(super) link: Link<'c, DB>,
    level: Level,
    pub(crate) trace: Trace,
    pub(super) consumer: String,
    /// Where a value can be stored.
    places: Vec<(Option<Day>, String)>,
    #[cfg(feature = "outbox")]
    pub(super) events: Box<Pending>,
}

impl<DB: Backend> Claim<'_, DB> {
    /// Commits the claim together with what was written on it. Acknowledge only after `Ok`.
    ///
    /// # Errors
    ///
    /// [`Error::Aborted`] and [`Error::TransactionLost`] when the transaction is dead, [`Error::CommitUnknown`] when
    /// the connection fails, [`Error::Database`] when the database refuses. The claim is never kept without the work.
    pub async fn commit(mut self) -> Result<(), Error> {
        let mut session = Session::on(&mut self.link, self.level);
        #[cfg(feature = "outbox")]
        session.publishes(&self.events);
        self.trace.committing();
        let result = self.trace.within(session.commit()).await;
        self.trace.committed(&result);
        result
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

    pub(crate) async fn commit_json(mut self, json: Result<String, InvalidValue>) -> Result<(), Error> {
        let places = self.places.iter();
        let places: Vec<Place<'_>> = places.map(|(day, key)| Place { day: *day, key }).collect();
        let mut session = Session::on(&mut self.link, self.level);
        #[cfg(feature = "outbox")]
        session.publishes(&self.events);
        self.trace.committing();
        let result = self
            .trace
            .within(session.commit_with(&self.consumer, &places, json))
            .await;
        self.trace.committed(&result);
        result
    }

    /// Rolls the claim back: the message counts as not processed, and its next delivery is fresh. If the connection
    /// fails here, it is closed, and the database rolls back.
    pub async fn rollback(self) {
        self.fail(None).await;
    }

    /// Rolls back after a body's error, which may be known to be transient or not.
    pub(crate) async fn fail(mut self, is_transient: Option<bool>) {
        let mut session = Session::on(&mut self.link, self.level);
        self.trace.within(session.roll_back()).await;
        self.trace.body_failed(is_transient);
    }
}

impl<DB: Backend> Deref for Claim<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        self.link.connection_ref()
    }
}

impl<DB: Backend> DerefMut for Claim<'_, DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.link.connection()
    }
}
