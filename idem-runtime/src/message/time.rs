//! The time of a message, which determines the day partition in which its claim is stored.

pub(crate) mod day;
pub(crate) mod of_id;

use std::time::{SystemTime, UNIX_EPOCH};

use crate::message::time::day::{Day, InvalidTime};

/// When a message was created, according to its producer. It must be the same in all deliveries of the message. With
/// the time of arrival, or one that a retrying producer sets anew, a redelivery may fall on another day, where it is
/// not recognised.
///
/// Only the day (in UTC) matters. [`SystemTime`], `chrono::DateTime` (feature `chrono`) and `time::OffsetDateTime`
/// (feature `time`) are times. So are ids that contain their creation time: a UUIDv7 (as a `Uuid` with the feature
/// `uuid`, or as text) and a ULID (as text).
///
/// # Your own type
///
/// ```
/// # extern crate idem_runtime as idem;
/// use idem::message::{Day, InvalidTime, Time};
///
/// struct UnixMillis(i64);
///
/// impl Time for UnixMillis {
///     fn day(&self) -> Result<Day, InvalidTime> {
///         Day::of_unix(self.0.div_euclid(1000))
///     }
/// }
///
/// assert_eq!(UnixMillis(1_796_000_000_000).day().unwrap().to_string(), "2026-11-30");
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not say when the message was created",
    label = "a time is a `SystemTime`, a `chrono::DateTime`, a `time::OffsetDateTime`, or an id that holds one (UUIDv7, ULID)",
    note = "for an `Option`, decide before the handler what to do with a message without a time; do not use the time of arrival, which differs in each delivery",
    note = "`chrono`, `time` and `uuid` are features of the crate `idem-sqlx`",
    note = "an integer has no unit: convert it to a time first, as in `time = \"UNIX_EPOCH + Duration::from_millis(event.created_ms)\"`"
)]
pub trait Time {
    /// Returns the day of this time, in UTC.
    ///
    /// # Errors
    ///
    /// [`InvalidTime`] if the value contains no time, or one outside the years 1970 to 9999.
    fn day(&self) -> Result<Day, InvalidTime>;
}

#[diagnostic::do_not_recommend]
impl Time for SystemTime {
    fn day(&self) -> Result<Day, InvalidTime> {
        let since = self.duration_since(UNIX_EPOCH).map_err(|_| InvalidTime::OutOfRange)?;
        Day::of_unix(i64::try_from(since.as_secs()).map_err(|_| InvalidTime::OutOfRange)?)
    }
}

#[diagnostic::do_not_recommend]
impl Time for str {
    fn day(&self) -> Result<Day, InvalidTime> {
        of_id::from_text(self)
    }
}

#[diagnostic::do_not_recommend]
impl Time for String {
    fn day(&self) -> Result<Day, InvalidTime> {
        of_id::from_text(self)
    }
}

#[cfg(feature = "uuid")]
#[diagnostic::do_not_recommend]
impl Time for uuid::Uuid {
    fn day(&self) -> Result<Day, InvalidTime> {
        of_id::from_uuid(self.as_u128())
    }
}

#[cfg(feature = "chrono")]
#[diagnostic::do_not_recommend]
impl<Tz: chrono::TimeZone> Time for chrono::DateTime<Tz> {
    fn day(&self) -> Result<Day, InvalidTime> {
        Day::of_unix(self.timestamp())
    }
}

#[cfg(feature = "time")]
#[diagnostic::do_not_recommend]
impl Time for time::OffsetDateTime {
    fn day(&self) -> Result<Day, InvalidTime> {
        Day::of_unix(self.unix_timestamp())
    }
}

#[diagnostic::do_not_recommend]
impl Time for Day {
    fn day(&self) -> Result<Day, InvalidTime> {
        Ok(*self)
    }
}

#[diagnostic::do_not_recommend]
impl<T: Time + ?Sized> Time for &T {
    fn day(&self) -> Result<Day, InvalidTime> {
        T::day(self)
    }
}
