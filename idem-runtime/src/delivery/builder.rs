//! `Delivery`: collects and checks the attribute's arguments for one message.

use crate::backend::Backend;
use crate::backend::options::{InFlight, Isolation};
use crate::delivery::claim::{Claimed, claim_on};
use crate::delivery::once::{self, AsyncFunc};
use crate::delivery::outcome::Outcome;
use crate::error::Error;
use crate::message::fingerprint::{CompareStored, Digest, Fingerprint};
use crate::message::key::{EncodedKey, Key, OptionalKey};
use crate::message::replay::{Codec, Replay};
use crate::message::time::Time;
use crate::message::version::{ClaimedVersion, InvalidVersion, Version};
use crate::protocol::request::{Invalid, MessageRequest};
use crate::protocol::source::Source;
use crate::protocol::trace::Trace;

/// A builder for the delivery of one message, with the same options as the `#[idempotent]` attribute.
///
/// Use it where the attribute does not fit. Finish it with [`once`](Delivery::once), which runs a closure in the
/// transaction, or with [`claim`](Delivery::claim), which hands you the open transaction.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str, order: i64) -> Result<(), sqlx::Error> {
/// use idem::{Delivery, InFlight};
/// use sqlx::SqliteConnection;
///
/// let outcome = Delivery::with_business_key("billing", event_id, (order, "charge"))
///     .in_flight(InFlight::Fail)
///     .once(pool, async |tx: &mut SqliteConnection| {
///         sqlx::query("UPDATE orders SET charged = 1 WHERE id = ?").bind(order).execute(tx).await?;
///         Ok::<_, sqlx::Error>(())
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// An invalid name, key or version is not reported before [`claim`](Delivery::claim) or [`once`](Delivery::once), which
/// return the error.
#[derive(Debug, Clone)]
#[must_use = "a delivery does nothing until it is claimed"]
pub struct Delivery<'a> {
    consumer: &'a str,
    request: Result<MessageRequest<'a>, Invalid>,
}

#[allow(clippy::needless_pass_by_value, reason = "callers may pass a reference or a value")]
impl<'a> Delivery<'a> {
    /// Creates a delivery of the message with this key to this consumer. See [`Delivery`] for an example.
    pub fn of(consumer: &'a str, key: impl Key) -> Self {
        let request = MessageRequest::for_key(consumer, &key);
        Self { consumer, request }
    }

    /// A delivery of a message that requests an action which other messages may request as well. It is a duplicate if
    /// this consumer has already claimed either the message's key or the action's business key. Both are claimed in one
    /// statement. They have separate namespaces: a message id that equals some business key does not match it. If the
    /// business key is a duplicate, the message's own key is still kept, for its redeliveries. If the message's key is
    /// a duplicate, the business key is not kept, since its action was not done.
    ///
    /// The message's key may be an `Option`, for producers that may omit the id: without one, the business key alone
    /// decides.
    ///
    /// The stored business key has a prefix, so it may be one byte shorter than
    /// [`MAX_KEY_BYTES`](crate::message::MAX_KEY_BYTES).
    ///
    /// A fingerprint is compared with that of the earlier delivery that matched, by whichever key, and `replay` returns
    /// that delivery's value. If the id belongs to one action and the business key to another, `replay` returns the
    /// value of one of them. A fingerprint detects such a producer.
    pub fn with_business_key(consumer: &'a str, key: impl OptionalKey, business_key: impl Key) -> Self {
        let keys = key
            .encode()
            .and_then(|key| Ok((key, EncodedKey::business(&business_key)?)));
        let request = keys.map_err(Invalid::from).and_then(|(key, business_key)| {
            let mut request = MessageRequest::new(consumer, key)?;
            request.business_key = Some(business_key);
            Ok(request)
        });
        Self { consumer, request }
    }

    /// Stores a digest of this content with the claim, and refuses a later delivery with the same key but different
    /// content: [`Error::Mismatch`]. [`Fingerprint`](crate::message::Fingerprint) defines which values are the same.
    ///
    /// Name only the fields that matter: if a type gains a field, its fingerprint changes.
    pub fn fingerprint(self, content: impl Fingerprint) -> Self {
        self.set(|request| {
            request.fingerprint = Some(Digest::compute(&content)?);
            Ok(())
        })
    }

    /// Keeps one row per key, which then names an aggregate, with the highest version applied. A newer version is
    /// fresh, an equal one is a duplicate, and an older one is [`Stale`](Outcome::Stale). Versions of one key are
    /// processed one at a time.
    pub fn version(self, version: impl Version) -> Self {
        self.set(|request| {
            request.version = Some(ClaimedVersion {
                number: version.number()?,
                gapless_from: None,
            });
            Ok(())
        })
    }

    /// Call this after [`version`](Delivery::version). Versions then increase by exactly one, starting at `first`. One
    /// that skips ahead fails with [`Error::OutOfTurn`], which is transient; an older one was itself applied, and is a
    /// duplicate. One before the first fails with
    /// [`InvalidVersion::BeforeFirst`](crate::message::InvalidVersion::BeforeFirst).
    ///
    /// A key whose row has no version counts as not started. To start in the middle, insert the row with the version
    /// that was applied last.
    pub fn gapless_from(self, first: i64) -> Self {
        self.set(|request| {
            let version = request.version.as_mut().ok_or(Invalid::Combination(
                "`gapless_from` needs a version; call `version` first",
            ))?;
            if version.number < first {
                return Err(InvalidVersion::BeforeFirst {
                    version: version.number,
                    first,
                }
                .into());
            }
            version.gapless_from = Some(first);
            Ok(())
        })
    }

    /// Claims the message in the table by days (PostgreSQL), under the day of this time. The time must be the same in
    /// all deliveries of the message: see [`Time`] and [`Days`]. A message from a day that is
    /// no longer kept is refused: [`Error::Expired`].
    ///
    /// A business key stays in the plain table, since the messages that request an action may be from different days.
    ///
    /// [`Days`]: https://docs.rs/idem-sqlx/latest/idem/retention/struct.Days.html
    pub fn time(self, time: impl Time) -> Self {
        self.set(|request| {
            request.day = Some(time.day()?);
            Ok(())
        })
    }

    /// Use this with [`time`](Delivery::time) while the claims of this consumer move from the plain table to the one by
    /// days. It claims the message in both tables, so the message is recognised whichever of them an earlier delivery
    /// used, including one by a worker that was not yet updated. [`Days`] says when to remove
    /// it again.
    ///
    /// [`Days`]: https://docs.rs/idem-sqlx/latest/idem/retention/struct.Days.html
    pub fn from_plain(self) -> Self {
        self.set(|request| {
            request.from_plain = true;
            Ok(())
        })
    }

    /// Sets how long to wait when another worker is still processing the message.
    pub fn in_flight(self, in_flight: InFlight) -> Self {
        self.set(|request| {
            request.in_flight = in_flight;
            Ok(())
        })
    }

    /// Sets the isolation level of the transaction, instead of the session's own.
    pub fn isolation(self, isolation: Isolation) -> Self {
        self.set(|request| {
            request.isolation = Some(isolation);
            Ok(())
        })
    }

    /// Makes [`claim`](Delivery::claim) return the value that an earlier delivery stored with
    /// [`Claim::commit_with`](crate::delivery::Claim::commit_with): [`Claimed::Replayed`].
    pub fn replaying(self) -> Self {
        self.set(|request| {
            request.replays = true;
            Ok(())
        })
    }

    /// Like [`claim`](crate::claim()), with these arguments.
    ///
    /// # Errors
    ///
    /// Those of [`claim`](crate::claim()), and [`Error::Mismatch`], [`Error::OutOfTurn`], [`Error::Isolation`].
    pub async fn claim<'c, S, DB>(self, source: S) -> Result<Claimed<'c, DB>, Error>
    where
        S: Source<'c, Database = DB>,
        DB: Backend,
    {
        claim_on(source, self.request()?).await
    }

    /// Like [`once`](crate::once()), with these arguments.
    ///
    /// # Errors
    ///
    /// Those of [`once`](crate::once()), and [`Error::Mismatch`], [`Error::OutOfTurn`], [`Error::Isolation`].
    pub async fn once<'c, S, DB, F, T, E>(self, source: S, body: F) -> Result<Outcome<T>, E>
    where
        S: Source<'c, Database = DB>,
        DB: Backend,
        F: for<'t> AsyncFunc<&'t mut DB::Connection, Result<T, E>, Fut: Send>,
        E: From<Error>,
    {
        once::run(source, self.request()?, body, None).await
    }

    /// Like [`once`](Delivery::once), but stores the closure's value and returns it to duplicates:
    /// [`Outcome::Replayed`]. If the earlier delivery stored no value, the outcome is [`Outcome::Duplicate`]. It is the
    /// same if the claim is pruned between the two statements that look for it: acknowledge the message, its effect is
    /// there. See [`Replay`](crate::message::Replay).
    ///
    /// # Errors
    ///
    /// Those of [`once`](Delivery::once), and [`Error::InvalidValue`] for a value that cannot be stored (then nothing
    /// is applied), or a stored one that cannot be read as a `T`.
    pub async fn replay<'c, S, DB, F, T, E>(self, source: S, body: F) -> Result<Outcome<T>, E>
    where
        S: Source<'c, Database = DB>,
        DB: Backend,
        F: for<'t> AsyncFunc<&'t mut DB::Connection, Result<T, E>, Fut: Send>,
        T: Replay + Send,
        E: From<Error>,
    {
        let delivery = self.replaying();
        once::run(source, delivery.request()?, body, Some(Codec::new())).await
    }

    /// For the attribute: [`with_letters`](Self::with_letters), if the source has asked to count the attempts.
    #[doc(hidden)]
    pub fn with_letters_if(self, counts_attempts: bool) -> Self {
        if counts_attempts { self.with_letters() } else { self }
    }

    /// Says that the message may be dead-lettered, as it may under `attempts`.
    #[doc(hidden)]
    pub fn with_letters(self) -> Self {
        self.set(|request| {
            request.has_letters = true;
            Ok(())
        })
    }

    /// Lets the earlier delivery's stored value decide whether the content is the same.
    #[doc(hidden)]
    pub fn comparing(self, comparison: &'a dyn CompareStored) -> Self {
        self.set(|request| {
            request.comparison = Some(comparison);
            Ok(())
        })
    }

    pub(crate) fn valid(&self) -> Option<&MessageRequest<'a>> {
        self.request.as_ref().ok().filter(|request| request.check().is_ok())
    }

    /// Returns the validated request. An invalid one is logged as a failed delivery, so call this once per run.
    pub(crate) fn request(&self) -> Result<&MessageRequest<'a>, Error> {
        let request = self.request.as_ref().map_err(|invalid| invalid.clone().into());
        let request = request.and_then(|request| request.check().map(|()| request));
        request.inspect_err(|error| Trace::refused(self.consumer, error))
    }

    fn set(self, change: impl FnOnce(&mut MessageRequest<'a>) -> Result<(), Invalid>) -> Self {
        let request = self.request.and_then(|mut request| {
            change(&mut request)?;
            Ok(request)
        });
        Self { request, ..self }
    }
}
