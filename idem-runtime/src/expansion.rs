//! What the attribute's expansion calls. Not for direct use: it changes without notice.

#[cfg(feature = "effects")]
pub mod answers;
mod attempts;
pub(crate) mod bounds;
#[cfg(all(debug_assertions, any(feature = "postgres", feature = "mysql", feature = "sqlite")))]
pub mod compiled;
#[cfg(feature = "effects")]
pub mod effects;
pub(crate) mod ended;
mod probe;
pub(crate) mod run;
mod running;

pub use core::option::Option::{None, Some};
pub use core::result::Result::{Err, Ok};
pub use core::{file, line, module_path};

pub use inventory::submit;

pub use crate::__register as register;

use sqlx::Pool;

use crate::database::dialect::Backend;
use crate::error::Error;
use crate::message::fingerprint::Fingerprint;
#[cfg(feature = "fingerprint")]
use crate::message::form::part::Part as ContentPart;
use crate::message::key::invalid::InvalidKey;
use crate::message::key::optional::OptionalKey;
use crate::message::key::{EncodedKey, Key, KeyWriter};
use crate::message::replay::{Codec, Replay};
use crate::message::time::Time;
use crate::message::time::day::Day;
use crate::message::time::invalid::InvalidTime;
#[cfg(feature = "fingerprint")]
use crate::message::value::InvalidValue;
use crate::message::version::{InvalidVersion, Version};
use crate::protocol::request::Request;

pub use crate::database::in_flight::InFlight;
pub use crate::database::isolation::Isolation;
pub use crate::delivery::batch::Batch;
pub use crate::delivery::one::Delivery;
pub use crate::delivery::outcome::{BatchOutcome, Outcome};
pub use crate::error::mark::{Judge, Listed};
pub use crate::protocol::received::ReceivedSource;
pub use crate::protocol::source::Source;
pub use crate::retention::registry::Handler;
pub use crate::retention::retain::Retain;
pub use crate::verdict::received::Received;
pub use attempts::view;
pub use bounds::*;
pub use ended::*;
pub use probe::{opaque, probe};
pub use run::*;

// The expansion refers to each database by these names. Without its feature, rustc itself says which one to enable.
#[cfg(feature = "mysql")]
pub use sqlx::MySql;
#[cfg(feature = "postgres")]
pub use sqlx::Postgres;
#[cfg(feature = "sqlite")]
pub use sqlx::Sqlite;

/// A key, or one part of a composite key. It implements `Key` for every `K`, so only [`key`] and [`part`] require the
/// bound, and rustc reports a violation on the user's tokens.
pub struct Part<'k, K: ?Sized> {
    key: &'k K,
    write: fn(&K, &mut KeyWriter),
}

/// The key. A plain function, so an invalid type is reported only once.
#[inline]
#[must_use]
pub fn key<K: Key + ?Sized>(key: &K) -> Part<'_, K> {
    part(key)
}

/// A part of a composite key.
#[inline]
#[must_use]
pub fn part<K: Key + ?Sized>(key: &K) -> Part<'_, K> {
    Part { key, write: K::write }
}

#[diagnostic::do_not_recommend]
impl<K: ?Sized> Key for Part<'_, K> {
    fn write(&self, key: &mut KeyWriter) {
        (self.write)(self.key, key);
    }
}

/// A key that may be missing. Exists so that the bound is reported at [`optional_key`].
pub struct OptionalPart(Result<Option<EncodedKey>, InvalidKey>);

/// The key of a message that also has a business key.
#[inline]
#[must_use]
pub fn optional_key<K: OptionalKey + ?Sized>(key: &K) -> OptionalPart {
    OptionalPart(key.encode())
}

#[diagnostic::do_not_recommend]
impl OptionalKey for OptionalPart {
    fn encode(&self) -> Result<Option<EncodedKey>, InvalidKey> {
        self.0.clone()
    }
}

/// A version. Exists so that the bound is reported at [`version`].
pub struct Number(Result<i64, InvalidVersion>);

/// The version.
#[inline]
#[must_use]
pub fn version<V: Version + ?Sized>(version: &V) -> Number {
    Number(version.number())
}

#[diagnostic::do_not_recommend]
impl Version for Number {
    fn number(&self) -> Result<i64, InvalidVersion> {
        self.0
    }
}

/// A time. Exists so that the bound is reported at [`time`].
pub struct Moment(Result<Day, InvalidTime>);

/// The message's time.
#[inline]
#[must_use]
pub fn time<T: Time + ?Sized>(time: &T) -> Moment {
    Moment(time.day())
}

#[diagnostic::do_not_recommend]
impl Time for Moment {
    fn day(&self) -> Result<Day, InvalidTime> {
        self.0
    }
}

/// A database with the table by days.
#[diagnostic::on_unimplemented(
    message = "`time` puts claims into daily partitions, which `{Self}` does not support",
    label = "this handler's claims are in `{Self}`",
    note = "daily partitions need PostgreSQL, and a handler with `time` must name that database; for others, leave `time` out and let an `idem::Pruner` remove old claims"
)]
pub trait ByDay {}

#[cfg(feature = "postgres")]
#[diagnostic::do_not_recommend]
impl ByDay for sqlx::Postgres {}

/// Where an unsupported database of a handler with `time` is reported.
#[inline]
pub fn by_day<DB: ByDay>() {}

/// The content of a fingerprint, or one part of it. Exists so that the bound is reported at [`fingerprint`] and
/// [`content`].
#[cfg(feature = "fingerprint")]
pub struct Content(Result<ContentPart, InvalidValue>);

/// The content of the fingerprint.
#[cfg(feature = "fingerprint")]
#[must_use]
pub fn fingerprint<C: Fingerprint + ?Sized>(content: &C) -> Content {
    Content(content.form().map(|form| ContentPart {
        form,
        json: content.to_json_value(),
    }))
}

/// A part of the content of the fingerprint.
#[cfg(feature = "fingerprint")]
#[must_use]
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
#[must_use]
pub fn fingerprint<C: Fingerprint + ?Sized>(_: &C) -> Content {
    Content
}

#[cfg(not(feature = "fingerprint"))]
pub fn content<C: ?Sized>(_: &C) {}

/// The only place that requires the value type's bound.
#[must_use]
pub fn replay<T: Replay>() -> Codec<T> {
    Codec::new()
}

/// The request of a message.
///
/// # Errors
///
/// The validation error of its key or another argument.
pub fn message<'m>(delivery: &'m Delivery<'static>) -> Result<Request<'m>, Error> {
    delivery.request().map(Request::Message)
}

/// The request of a batch.
///
/// # Errors
///
/// Those of [`message`].
pub fn messages<'m>(batch: &'m Batch<'static>) -> Result<Request<'m>, Error> {
    batch.request().map(Request::Batch)
}

/// The pool from which a handler with `pool` takes its connection. Accepts smart pointers, too.
#[inline]
#[must_use]
pub fn pool<DB: Backend>(pool: &Pool<DB>) -> &Pool<DB> {
    pool
}
