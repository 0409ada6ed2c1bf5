//! `Received`: what came from the broker in one delivery.

mod aborts;
pub(crate) mod results;

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::MutexGuard;

use crate::util::decode;
use crate::verdict::moment::Moment;
use crate::verdict::policy::Policy;
use crate::verdict::timeout::UnfinishedCalls;
use crate::verdict::trail::{Note, Records, Trail};

/// What came from the broker in one delivery: the payload, its headers, and whether it was delivered before.
///
/// Pass [`received.on(&pool)`](Self::on) to the handler, then ask for the [`verdict`](Self::verdict). Make a new one
/// for each delivery. Clones are cheap, and stand for the same delivery.
///
/// ```
/// # extern crate idem_runtime as idem;
/// use idem::{Outcome, Received, Verdict};
///
/// let received = Received::new(r#"{"id": "evt-1"}"#).attempt(2).header("tenant", "acme");
/// let result: Result<Outcome<()>, _> = Err(sqlx::Error::PoolTimedOut);
/// assert!(matches!(received.verdict(&result), Verdict::Redeliver { .. }));
/// ```
///
/// A whole delivery looks like this. If it fails, the verdict says whether to retry the message or to give it up.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str, payload: Vec<u8>) {
/// use idem::{Received, Verdict};
/// use sqlx::SqliteConnection;
///
/// let received = Received::new(payload).attempt(1);
/// let result = idem::once(received.on(pool), "billing", event_id, async |tx: &mut SqliteConnection| {
///     sqlx::query("UPDATE accounts SET credits = credits + 1").execute(tx).await?;
///     Ok::<_, sqlx::Error>(())
/// })
/// .await;
///
/// match received.verdict(&result) {
///     Verdict::Acknowledge { .. } => println!("acknowledge the message"),
///     Verdict::Redeliver { after, .. } => println!("have it redelivered after {after:?}"),
///     Verdict::DeadLetter { reason } => println!("send it to the dead letters: {reason}"),
/// }
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct Received(
    pub(crate) Arc<Inner>,
    #[cfg(feature = "json")] decode::json::InflateCache,
);

#[derive(Clone)]
pub(crate) struct Inner {
    payload: Arc<Vec<u8>>,
    headers: Vec<(String, Vec<u8>)>,
    attempt: Option<u32>,
    is_redelivered: bool,
    /// Whether the message was read from the database. Its size then needs no check before it is stored as a dead
    /// letter.
    pub(crate) is_from_database: bool,
    pub(crate) age: Duration,
    pub(crate) arrived: Moment,
    pub(crate) policy: Policy,
    /// In a replay, the dead letter's id and revision.
    pub(crate) letter: Option<(i64, i64)>,
    /// For a dead letter that an operator has corrected, the payload with which it arrived.
    pub(crate) original: Option<Arc<Vec<u8>>>,
    /// In a replay, returns how long after a message's first failure a consumer keeps its claim, if it declares that.
    pub(crate) claims_last: fn(&str) -> Option<Duration>,
    /// For a service's batch, what was received for each of its messages.
    pub(crate) members: Vec<Received>,
    records: Arc<Records>,
}

const CORRELATION: &str = "correlation-id";

impl Received {
    /// Describes the first delivery of this payload, under a default [`Policy`] that the whole process shares.
    pub fn new(payload: impl Into<Vec<u8>>) -> Self {
        Self::with_payload(Arc::new(payload.into()))
    }

    /// For a consumer's loop: like [`new`](Self::new) with this message's payload, which is not copied.
    #[doc(hidden)]
    pub fn with_same_payload(&self) -> Self {
        Self::with_payload(Arc::clone(&self.0.payload))
    }

    /// For a service: makes this, the content of an envelope, keep its records with those of the message that has arrived.
    #[doc(hidden)]
    pub fn inside(self, outer: &Self) -> Self {
        self.with(|inner| inner.records = Arc::clone(&outer.0.records))
    }

    fn with_payload(payload: Arc<Vec<u8>>) -> Self {
        static DEFAULT: LazyLock<Policy> = LazyLock::new(Policy::new);
        let inner = Arc::new(Inner {
            payload,
            headers: Vec::new(),
            attempt: None,
            is_redelivered: false,
            is_from_database: false,
            age: Duration::ZERO,
            arrived: Moment::now(),
            policy: DEFAULT.clone(),
            letter: None,
            original: None,
            claims_last: |_| None,
            members: Vec::new(),
            records: Arc::default(),
        });
        Self(
            inner,
            #[cfg(feature = "json")]
            decode::json::InflateCache::default(),
        )
    }

    /// What a service passes for a batch of these messages. It has no payload of its own.
    #[doc(hidden)]
    pub fn of_batch(members: Vec<Self>) -> Self {
        Self::new([]).with(|inner| inner.members = members)
    }

    /// Says whether the message was read from the inbox or from a dead letter. Such a message becomes a dead letter
    /// whatever its size.
    #[doc(hidden)]
    pub fn read_from_database(self, is_from_database: bool) -> Self {
        self.with(|inner| inner.is_from_database = is_from_database)
    }

    /// Says that a handler with `each` gets a batch of just this message.
    #[doc(hidden)]
    pub fn mark_as_whole_batch(&self) {
        self.trail().is_whole_batch = true;
    }

    /// Returns what was received for the message at this index of a batch, if a service provided that.
    pub(crate) fn member(&self, index: usize) -> Option<&Self> {
        if let Some(member) = self.0.members.get(index) {
            return Some(member);
        }

        // There is no list of members, so this value describes a single message. If that message was passed as a batch
        // of one, it is its own member 0.
        if index != 0 {
            return None;
        }
        let trail = self.trail();
        if trail.is_whole_batch { Some(self) } else { None }
    }

    /// Sets the broker's flag for a redelivery. Without it, a message that crashes the process is never given up. If
    /// the broker has no such flag, `true` is always safe, and costs up to two round trips.
    ///
    /// Under `attempts`, a flagged delivery first commits that it has started, unless the message is done. If a later
    /// delivery finds a start without an end, the message runs alone: the process's other deliveries with `attempts`
    /// wait, and are redelivered after two minutes. Only a crash while it runs alone counts as an attempt. A service
    /// makes the others wait for only half a second, except during the message's last attempt.
    ///
    /// A kill from outside looks like a crash. It takes `attempts + 2` kills, all while the same message runs, to make
    /// a dead letter of a healthy message. It takes fewer if the broker hands that message to other processes while it
    /// is still running, so keep the visibility timeout above the body's duration. A cancelled delivery does not count.
    /// Handlers without `attempts` keep running beside a message that runs alone.
    ///
    /// A success without the flag costs no statement. With the flag, one round trip records the start and another
    /// deletes the message's count. A duplicate costs one more read, and a failure one round trip after its rollback.
    /// Redeliveries share the first two if they are in one group or batch, or run at the same time on
    /// [`Workers`](crate::delivery::Workers).
    pub fn redelivered(self, is_redelivered: bool) -> Self {
        self.with(|inner| inner.is_redelivered = is_redelivered)
    }

    /// Sets the broker's number for this delivery, counted from 1. Above 1, it is a redelivery.
    pub fn attempt(self, attempt: u32) -> Self {
        self.with(|inner| inner.attempt = Some(attempt))
    }

    /// Sets how long ago the message was sent, for [`Policy::max_age`].
    pub fn age(self, age: Duration) -> Self {
        self.with(|inner| inner.age = age)
    }

    /// How long before its delivery the message was sent.
    #[doc(hidden)]
    #[must_use]
    pub fn age_at_delivery(&self) -> Duration {
        self.0.age
    }

    /// Adds a header, which a dead letter keeps. Names may repeat.
    pub fn header(self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.with(|inner| inner.headers.push((name.into(), value.into())))
    }

    /// For a consumer's loop: replaces all headers.
    #[doc(hidden)]
    pub fn with_headers(self, headers: Vec<(String, Vec<u8>)>) -> Self {
        self.with(|inner| inner.headers = headers)
    }

    /// Adds the header `correlation-id`.
    pub fn correlation(self, id: impl Into<String>) -> Self {
        self.header(CORRELATION, id.into())
    }

    /// Uses this policy instead of the default.
    pub fn policy(self, policy: &Policy) -> Self {
        self.with(|inner| inner.policy = policy.clone())
    }

    /// The payload, as it arrived.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        &self.0.payload
    }

    /// Decodes the payload as JSON in UTF-8, with or without a byte order mark. With the feature `gzip`, a compressed
    /// payload is inflated first, up to 16 MiB.
    ///
    /// # Errors
    ///
    /// [`LetterError::Decode`](crate::error::LetterError::Decode), which is permanent. It names the field at fault, or
    /// the position at which the payload is not JSON.
    #[cfg(feature = "json")]
    pub fn json<'a, T: serde::Deserialize<'a>>(&'a self) -> Result<T, crate::error::Error> {
        let decoded = decode::json::decode(self.payload(), self.headers(), &self.1);
        decoded.map_err(|undecoded| {
            self.trail().undecoded = Some(undecoded.clone());
            crate::error::letter::LetterError::Decode(undecoded.text).into()
        })
    }

    /// The headers, in the order in which they were added.
    ///
    /// A consumer adds headers whose names begin with `idem-`. Leave those out of any hash that identifies the message,
    /// because they can differ between deliveries and between releases.
    #[must_use]
    pub fn headers(&self) -> &[(String, Vec<u8>)] {
        &self.0.headers
    }

    /// The last header `correlation-id`, in upper or lower case, if there is one and it is UTF-8.
    #[must_use]
    pub fn correlation_id(&self) -> Option<&str> {
        str::from_utf8(decode::header(self.headers(), CORRELATION)?).ok()
    }

    /// Whether the message may have been delivered before.
    #[must_use]
    pub fn is_redelivered(&self) -> bool {
        self.delivery_count() > 1
    }

    /// The broker's number for this delivery, counted from 1. With only a flag, it is 1 or 2.
    #[must_use]
    pub fn delivery_count(&self) -> u32 {
        self.0.attempt.unwrap_or(1).max(1 + u32::from(self.0.is_redelivered))
    }

    /// If this is the replay of a corrected dead letter, returns the payload with which that arrived.
    #[doc(hidden)]
    #[must_use]
    pub fn original_payload(&self) -> Option<&[u8]> {
        self.0.original.as_deref().map(Vec::as_slice)
    }

    pub(crate) fn trail(&self) -> MutexGuard<'_, Trail> {
        self.0.records.trail.lock()
    }

    pub(crate) fn unfinished(&self) -> MutexGuard<'_, UnfinishedCalls> {
        self.0.records.unfinished.lock()
    }

    fn notes(&self) -> MutexGuard<'_, Vec<Note>> {
        self.0.records.notes.lock()
    }

    pub(crate) fn with(mut self, change: impl FnOnce(&mut Inner)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }
}

/// Leaves out payload and headers, which may hold personal data.
impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Received")
            .field("bytes", &self.payload().len())
            .field("delivery_count", &self.delivery_count())
            .finish_non_exhaustive()
    }
}
