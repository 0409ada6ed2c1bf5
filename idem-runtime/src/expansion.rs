//! What the attribute's expansion calls. Not for direct use: it changes without notice.
//!
//! Each function here requires one bound, and the expansion calls it with the span of the user's tokens. So rustc
//! reports a wrong type once, and where the user wrote it. The wrappers that the functions return meet that bound for
//! every type, so nothing is reported again further on. `sequence.rs` shows the delivery itself.
//!
//! May import the foundations, `protocol`, `delivery`, `features` and `operating`.
#![allow(
    clippy::must_use_candidate,
    clippy::missing_errors_doc,
    reason = "only the expansion calls these"
)]

#[cfg(feature = "effects")]
pub mod answers;
mod attempts;
mod coalesce;
mod consumer;
#[cfg(feature = "effects")]
pub mod effects;
mod ended;
pub mod ending;
pub mod fallbacks;
mod kept;
pub mod pools;
mod probe;
mod publish_hint;
mod run;
#[cfg(test)]
mod sequence;
mod site;
mod spawn_hint;
mod viewer;

pub use core::option::Option::{None, Some};
pub use core::result::Result::{Err, Ok};
pub use core::{file, line, module_path};

pub use inventory::submit;

pub use crate::__register as register;
pub use crate::__site as site;

use sqlx::Pool;

use crate::backend::Backend;
use crate::delivery::tx::Tx;
use crate::error::Error;
use crate::error::convert::AsError;
use crate::error::transient::is_conflict;
use crate::message::fingerprint::Fingerprint;
#[cfg(feature = "fingerprint")]
use crate::message::form::part::Part as ContentPart;
use crate::message::key::{EncodedKey, InvalidKey, Key, KeyWriter, OptionalKey};
use crate::message::replay::{Codec, Replay};
use crate::message::time::Time;
use crate::message::time::day::{Day, InvalidTime};
#[cfg(feature = "fingerprint")]
use crate::message::value::InvalidValue;
use crate::message::version::{InvalidVersion, Version};
use crate::protocol::request::Request;

pub use crate::backend::options::{InFlight, Isolation};
pub use crate::delivery::batch::Batch;
pub use crate::delivery::builder::Delivery;
pub use crate::delivery::outcome::{BatchOutcome, Outcome};
pub use crate::error::chain::Wrapped;
pub use crate::error::mark::{Judge, Listed};
pub use crate::expansion::attempts::view;
pub use crate::expansion::coalesce::lane;
pub use crate::expansion::consumer::consumer_fault;
pub use crate::expansion::ended::{Ended, Failed, Retries, Unit, clone_for_run, reusable};
pub use crate::expansion::fallbacks::refuse_constant;
pub use crate::expansion::kept::cloner;
pub use crate::expansion::pools::refuse_pool;
pub use crate::expansion::probe::{Opaque, opaque, probe};
pub use crate::expansion::publish_hint::PublishHint;
pub use crate::expansion::run::{DatabaseOf, Runs, TransactionParameter};
pub use crate::expansion::site::Site;
pub use crate::expansion::spawn_hint::{ToSpawnAddSendAndSyncToThisError, spawn_hint};
pub use crate::expansion::viewer::viewer;
pub use crate::features::attempts::alone::running_alone;
pub use crate::protocol::received::ReceivedSource;
pub use crate::protocol::source::Source;
pub use crate::registry::retain::Retain;
pub use crate::registry::{EffectFacts, Handler};
pub use crate::verdict::received::Received;
pub use crate::verdict::settings::HandlerSettings;

macro_rules! databases {
    ($($feature:literal $database:ident $connection:ident)*) => {
        $(
            #[cfg(feature = $feature)]
            #[diagnostic::do_not_recommend]
            impl<'t> TransactionParameter<'t> for sqlx::$connection {
                type Database = $database;

                fn of<'a>(tx: &'a mut Tx<'t, $database>) -> &'a mut Self {
                    tx.transaction.connection()
                }
            }
        )*
    };
}

databases! {
    "postgres" Postgres PgConnection
    "mysql" MySql MySqlConnection
    "sqlite" Sqlite SqliteConnection
}

// The code that `#[idempotent]` generates names each database through these re-exports. If a database's feature is off,
// rustc's own error then says which feature to enable.
#[cfg(feature = "mysql")]
pub use sqlx::MySql;
#[cfg(feature = "postgres")]
pub use sqlx::Postgres;
#[cfg(feature = "sqlite")]
pub use sqlx::Sqlite;

/// A key, or one part of a composite key.
pub struct Part<'k, K: ?Sized> {
    key: &'k K,
    write: fn(&K, &mut KeyWriter),
}

/// The message's key.
#[inline]
pub fn key<K: Key + ?Sized>(key: &K) -> Part<'_, K> {
    part(key)
}

/// A part of a composite key.
#[inline]
pub fn part<K: Key + ?Sized>(key: &K) -> Part<'_, K> {
    Part { key, write: K::write }
}

#[diagnostic::do_not_recommend]
impl<K: ?Sized> Key for Part<'_, K> {
    fn write(&self, key: &mut KeyWriter) {
        (self.write)(self.key, key);
    }
}

/// A key that may be missing.
pub struct OptionalPart(Result<Option<EncodedKey>, InvalidKey>);

/// The key of a message that also has a business key.
#[inline]
pub fn optional_key<K: OptionalKey + ?Sized>(key: &K) -> OptionalPart {
    OptionalPart(key.encode())
}

#[diagnostic::do_not_recommend]
impl OptionalKey for OptionalPart {
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey> {
        self.0.clone()
    }
}

/// A version.
pub struct Number(Result<i64, InvalidVersion>);

#[inline]
pub fn version<V: Version + ?Sized>(version: &V) -> Number {
    Number(version.number())
}

#[diagnostic::do_not_recommend]
impl Version for Number {
    fn number(&self) -> Result<i64, InvalidVersion> {
        self.0
    }
}

/// A time.
pub struct Moment(Result<Day, InvalidTime>);

/// The message's time.
#[inline]
pub fn time<T: Time + ?Sized>(time: &T) -> Moment {
    Moment(time.day())
}

#[diagnostic::do_not_recommend]
impl Time for Moment {
    fn day(&self) -> Result<Day, InvalidTime> {
        self.0
    }
}

/// A database that supports the table of claims with one partition for each day, which handlers with `time` use.
#[diagnostic::on_unimplemented(
    message = "`time` puts claims into daily partitions, which `{Self}` does not support",
    label = "this handler's claims are in `{Self}`",
    note = "daily partitions need PostgreSQL, and a handler with `time` must name that database; for others, leave `time` out and let an `idem::Pruner` remove old claims"
)]
pub trait ByDay {}

#[cfg(feature = "postgres")]
#[diagnostic::do_not_recommend]
impl ByDay for sqlx::Postgres {}

/// Requires that the database of a handler with `time` has the table by days.
#[inline]
pub fn by_day<DB: ByDay>() {}

/// The content of a fingerprint, or one part of it.
#[cfg(feature = "fingerprint")]
pub struct Content(Result<ContentPart, InvalidValue>);

/// The content of the fingerprint.
#[cfg(feature = "fingerprint")]
pub fn fingerprint<C: Fingerprint + ?Sized>(content: &C) -> Content {
    Content(content.form().map(|form| ContentPart {
        form,
        json: content.to_json_value(),
    }))
}

/// A part of the content of the fingerprint.
#[cfg(feature = "fingerprint")]
pub fn content<C: Fingerprint + ?Sized>(content: &C) -> Content {
    fingerprint(content)
}

#[cfg(feature = "fingerprint")]
#[diagnostic::do_not_recommend]
impl serde::Serialize for Content {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            Ok(content) => content.serialize(serializer),
            Err(InvalidValue::Encode { reason }) => Err(serde::ser::Error::custom(reason)),
            Err(invalid) => Err(serde::ser::Error::custom(invalid)),
        }
    }
}

#[cfg(not(feature = "fingerprint"))]
pub struct Content;

#[cfg(not(feature = "fingerprint"))]
impl Fingerprint for Content {}

/// Reports the missing feature, once.
#[cfg(not(feature = "fingerprint"))]
pub fn fingerprint<C: Fingerprint + ?Sized>(_: &C) -> Content {
    Content
}

#[cfg(not(feature = "fingerprint"))]
pub fn content<C: ?Sized>(_: &C) {}

/// The codec for the value of a handler with `replay`.
pub fn replay<T: Replay>() -> Codec<T> {
    Codec::new()
}

/// The request of a message.
pub fn message<'m>(delivery: &'m Delivery<'static>) -> Result<Request<'m>, Error> {
    delivery.request().map(Request::Message)
}

/// The request of a batch.
pub fn messages<'m>(batch: &'m Batch<'static>) -> Result<Request<'m>, Error> {
    match &batch.single {
        Some(message) => Ok(Request::Message(message)),
        None => batch.request().map(Request::Batch),
    }
}

/// Clones the pool from which a handler with `pool` takes its connection. Accepts smart pointers, too.
#[inline]
pub fn pool<DB: Backend>(pool: &Pool<DB>) -> Pool<DB> {
    pool.clone()
}

/// The return type of a handler. A trait, so that aliases of `Result` work.
#[diagnostic::on_unimplemented(
    message = "a handler returns a `Result`, and `{Self}` is not one",
    label = "expected `Result<T, E>` with `E: From<idem::Error>`",
    note = "`Ok` commits and lets the message be acknowledged, `Err` rolls back and lets it be redelivered; without a `Result` there is no way to say which"
)]
pub trait HandlerResult {
    type Value;
    type Error;

    fn as_result(&self) -> &Result<Self::Value, Self::Error>;

    fn into_result(self) -> Result<Self::Value, Self::Error>;
}

#[diagnostic::do_not_recommend]
impl<T, E> HandlerResult for Result<T, E> {
    type Value = T;
    type Error = E;

    fn as_result(&self) -> &Self {
        self
    }

    fn into_result(self) -> Self {
        self
    }
}

/// What the caller of a handler gets.
pub type OutcomeOf<R> = Result<Outcome<<R as HandlerResult>::Value>, <R as HandlerResult>::Error>;

/// What the caller of a handler with `each` gets.
pub type BatchOutcomeOf<R> = Result<BatchOutcome<<R as HandlerResult>::Value>, <R as HandlerResult>::Error>;

/// The value type behind an alias of `Result`.
pub type ValueOf<R> = <R as HandlerResult>::Value;

/// The error type behind an alias of `Result`.
pub type ErrorOf<R> = <R as HandlerResult>::Error;

/// The conversion to the handler's error type.
#[inline]
pub fn failed<E: HandlerError>() -> Failed<E> {
    E::from_idem
}

/// How `retries` detects that the body lost a conflict with another transaction.
#[inline]
pub fn conflicts<E: AsError<Kind>, Kind>() -> fn(&E) -> bool {
    |error| is_conflict(error.as_error())
}

/// Fixes the type of a body: rustc compares the rest of an async block with its first `return`. The call never runs.
///
/// # Panics
///
/// If it is called.
pub fn returns<R>() -> R {
    unreachable!("the expansion never runs it")
}

/// The error of a handler.
#[diagnostic::on_unimplemented(
    message = "the handler's error type `{Self}` cannot carry the library's own errors",
    label = "`{Self}` needs `From<idem::Error>`",
    note = "if the type has `From<sqlx::Error>`, convert with `sqlx::Error::from(error).into()`, so that a pool's timeout stays a database error",
    note = "otherwise, with thiserror, add a variant: `#[error(\"delivery failed: {{0}}\")] Delivery(#[from] idem::Error)`",
    note = "by hand: `impl From<idem::Error> for {Self} {{ .. }}`, if the type is from your own crate (`String` is not: use your own enum); `idem::Error`, `sqlx::Error` (0.9), `anyhow::Error` and `Box<dyn Error>` already have it"
)]
pub trait HandlerError {
    fn from_idem(error: Error) -> Self;
}

#[diagnostic::do_not_recommend]
impl<E: From<Error>> HandlerError for E {
    fn from_idem(error: Error) -> Self {
        E::from(error)
    }
}
