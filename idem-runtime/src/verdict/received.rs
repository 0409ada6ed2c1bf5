//! `Received`: one delivery from the broker, and the decision what to tell the broker about its handlers' results.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};

use crate::error::Error;
use crate::error::committed::CommittedClaim;
use crate::error::convert::AsError;
use crate::message::fingerprint;
use crate::util::decode;
use crate::verdict::admission::{Admission, Deadline};
use crate::verdict::blame::{Culprit, Failure};
use crate::verdict::http_trail::HttpTrail;
use crate::verdict::judge::Standing;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::policy::Policy;
use crate::verdict::settings::HandlerSettings;
use crate::verdict::telemetry;
use crate::verdict::timeout::{Abort, UnfinishedCalls};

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
    /// In a replay, returns how long after a message's first failure a consumer keeps its claim, if it declares that.
    pub(crate) claims_last: fn(&str) -> Option<Duration>,
    /// For a service's batch, what was received for each of its messages.
    pub(crate) members: Vec<Received>,
    records: Arc<Records>,
}

/// What handlers record during a delivery. It stays shared when a builder method copies the rest of a `Received`.
#[derive(Default)]
struct Records {
    trail: Mutex<Trail>,
    unfinished: Mutex<UnfinishedCalls>,
    notes: Mutex<Vec<Note>>,
}

/// A record of what the handlers did during one delivery. A dead letter and a service read it afterwards.
#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Trail {
    /// For each handler that was called: its consumer, its business key or else its message key, and its fingerprint.
    pub(crate) called: Vec<(String, String, Option<fingerprint::Bytes>)>,
    /// The business key, or else the key, of the first handler that was called.
    pub(crate) key: Option<String>,
    /// The consumer and the key of each handler that made the message a dead letter.
    pub(crate) given_up: Vec<(String, String)>,
    /// The claims that handlers have committed themselves before they failed.
    pub(crate) committed_claims: Vec<CommittedClaim>,
    pub(crate) has_published: bool,
    /// Whether a batch refused the message, because it failed before or may have crashed a process.
    pub(crate) runs_alone: bool,
    is_whole_batch: bool,
    /// In a replay, whether a handler found the message to be new.
    pub(crate) was_fresh: bool,
    /// The text of the handler's last failure under `attempts`. It is kept here because the caller gets a different
    /// error if that failure dead-lettered the message.
    pub(crate) failure: Option<String>,
    /// Whether a call has recorded the timeout or the panic of the one before it.
    pub(crate) has_recorded_abort: bool,
    /// Whether a handler's body has returned an error.
    pub(crate) has_failed_body: bool,
    /// What the log should say about the error of the handler's body.
    pub(crate) advice: Option<&'static str>,
    /// Whether a service logs the delivery's failure, so that the runtime's own events about it are only details.
    pub(crate) is_logged_by_service: bool,
    /// A handler that waits for this delivery, because it has a later message of the same key.
    pub(crate) held_up: Option<String>,
    /// The id of the last dead letter that was stored for the delivery.
    pub(crate) stored_letter: Option<i64>,
    /// The settings of the last handler that has any.
    pub(crate) settings: Option<&'static HandlerSettings>,
    pub(crate) admission: Option<Weak<dyn Admission>>,
    pub(crate) deadline: Option<Arc<dyn Deadline>>,
    pub(crate) current_span: Option<CurrentSpan>,
    /// Set if the delivery answers an HTTP request.
    pub(crate) http: Option<Box<HttpTrail>>,
}

/// Returns the `traceparent` and the `tracestate` of the current span, if that belongs to a trace.
type CurrentSpan = fn() -> Option<(String, String)>;

/// What one handler's delivery records, so that `verdict` can use it later.
struct Note {
    consumer: String,
    message: u64,
    /// Under `attempts`, the text of the error that was returned, and the verdict on it.
    judged: Option<(String, Verdict)>,
    /// Whether [`Received::succeeded`] has been called.
    has_succeeded: bool,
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
        decoded.map_err(|cause| crate::error::letter::LetterError::Decode(cause).into())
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

    /// What to tell the broker about a handler's result. Ask right after each handler; if several get the message,
    /// acknowledge it only if every verdict says so. For a [`batch`](crate::batch()), ask each message about its own
    /// result.
    ///
    /// A handler with `attempts` has counted for itself. For any other, the broker's [`attempt`](Self::attempt) is
    /// compared with [`Policy::attempts`].
    ///
    /// The broker's count includes deliveries during an outage or a wait for an effect. A process leaves out those that
    /// it has excused itself, but only until it restarts. Only `attempts` leaves out all of them.
    pub fn verdict<T: Handled, E: AsError<Kind>, Kind>(&self, result: &Result<T, E>) -> Verdict {
        self.decide(result, |_| true, |failure| self.judged(failure))
    }

    /// Like [`verdict`](Self::verdict), if only one handler got this delivery and `result` is its unchanged result. A
    /// verdict that the handler already reached is then used without comparing the errors.
    #[doc(hidden)]
    pub fn verdict_of_handler<T: Handled, E: AsError<Kind>, Kind>(&self, result: &Result<T, E>) -> Verdict {
        // Unless the body has failed, an error that looks like the handler's own is one of idem's, such as an invalid key,
        // which `#[error(transparent)]` hides.
        let may_be_unmarked =
            |error: &(dyn StdError + 'static)| self.trail().has_failed_body || Error::find(error).is_some();
        self.decide(result, may_be_unmarked, |_| {
            Some(self.notes().last()?.judged.as_ref()?.1)
        })
    }

    /// For a consumer's loop: the cause of a handler's failure, by this delivery's policy.
    #[doc(hidden)]
    #[must_use]
    pub fn culprit(&self, error: &(dyn StdError + 'static)) -> Culprit {
        // Such a call returns one of idem's transient errors, although the database has just answered.
        if self.trail().has_recorded_abort {
            return Culprit::Other;
        }
        Culprit::under(&self.0.policy, error)
    }

    /// Turns a handler's result into a verdict, and reports it to the circuit breaker and the metrics. A handler with
    /// `attempts` has already judged its own failure: `reached` returns that verdict, if there is one.
    fn decide<T: Handled, E: AsError<Kind>, Kind>(
        &self,
        result: &Result<T, E>,
        may_be_unmarked: impl FnOnce(&(dyn StdError + 'static)) -> bool,
        reached: impl FnOnce(&Failure) -> Option<Verdict>,
    ) -> Verdict {
        let policy = &self.0.policy;

        // Identify the message by the consumer and the key of the last handler that was called with it. If none was
        // called, use a hash of the payload.
        let noted = self.notes().last().map(|note| (note.consumer.clone(), note.message));
        let (consumer, message) = noted.unwrap_or_else(|| (String::new(), hash(self.payload())));
        let verdict = match result {
            Ok(handled) => {
                self.succeeded(&consumer, message, handled);
                Verdict::Acknowledge { reason: Reason::Done }
            }
            // A redelivery would be a duplicate, so nothing may ask for one. With `attempts`, the letter is already stored.
            Err(error) if self.reports_committed_claim(&consumer, error.as_error()) => {
                let reason = Reason::Permanent;
                match reached(&Failure::from_error(error.as_error(), policy)) {
                    Some(stored @ Verdict::Acknowledge { .. }) => stored,
                    _ => Verdict::DeadLetter { reason },
                }
            }
            Err(error) => {
                let mut failure = Failure::from_error(error.as_error(), policy);
                reached(&failure).unwrap_or_else(|| {
                    // Nobody has judged this failure yet. Count the message's failures by the broker's deliveries,
                    // unless the circuit breaker knows that fewer of them were attempts.
                    if self.0.attempt.is_some() && may_be_unmarked(error.as_error()) {
                        failure.retry_if_unmarked();
                    }
                    let charge = policy.charge(&consumer, message, &mut failure, Instant::now());
                    let failures = self.delivery_count().min(charge.counted.unwrap_or(u32::MAX));
                    let standing = Standing {
                        failures,
                        limit: policy.attempts,
                        age: self.0.age,
                    };
                    self.policy_of(&consumer).judge(&failure, charge, standing)
                })
            }
        };
        telemetry::verdict(&consumer, verdict);
        verdict
    }

    /// Whether a handler failed after it had committed its claim, which is then noted for the dead letter. Either the error
    /// says so, or this consumer's handler has noted it, in case its error type has kept only a text.
    fn reports_committed_claim(&self, consumer: &str, error: &(dyn StdError + 'static)) -> bool {
        let Some(claim) = CommittedClaim::find(error) else {
            return self.has_committed_claim(consumer);
        };
        self.note_committed_claim(claim);
        true
    }

    pub(crate) fn note_committed_claim(&self, claim: CommittedClaim) {
        let claims = &mut self.trail().committed_claims;
        if !claims.contains(&claim) {
            claims.push(claim);
        }
    }

    pub(crate) fn has_committed_claim(&self, consumer: &str) -> bool {
        let trail = self.trail();
        trail.committed_claims.iter().any(|claim| claim.consumer == consumer)
    }

    /// Finds the verdict that a handler with `attempts` already reached. The caller may have passed a different error,
    /// so the verdict is only used if the error's text matches, or if it is a redelivery, which is always safe.
    ///
    /// The text is all that links the two errors. The handler's error has the user's type, in which nothing can be
    /// stored, and a closure may wrap it or turn it into a string before it asks for the verdict.
    fn judged(&self, failure: &Failure) -> Option<Verdict> {
        let notes = self.notes();
        let judged = notes.iter().filter_map(|note| note.judged.as_ref());
        let fitting = judged
            .filter(|(text, verdict)| matches!(verdict, Verdict::Redeliver { .. }) || failure.text.contains(text));
        fitting
            .map(|(_, verdict)| *verdict)
            .min_by_key(|verdict| match verdict {
                Verdict::Redeliver { .. } => 0,
                Verdict::DeadLetter { .. } => 1,
                Verdict::Acknowledge { .. } => 2,
            })
    }

    /// In a replay, whether handlers were called, and none of them found the message to be new.
    pub(crate) fn was_only_duplicate(&self) -> bool {
        let was_fresh = self.trail().was_fresh;
        !was_fresh && !self.notes().is_empty()
    }

    /// Replaces what is known about the delivery to this consumer.
    pub(crate) fn note(&self, consumer: &str, message: u64, judged: Option<(String, Verdict)>) {
        let mut notes = self.notes();
        notes.retain(|note| (note.consumer.as_str(), note.message) != (consumer, message));
        let consumer = consumer.to_owned();
        notes.push(Note {
            consumer,
            message,
            judged,
            has_succeeded: false,
        });
    }

    /// Reports a success to the circuit breaker, at most once. A handler with `attempts` calls this itself, and
    /// `verdict` then calls it again.
    pub(crate) fn succeeded(&self, consumer: &str, message: u64, handled: &impl Handled) {
        let is_known = (self.notes().iter_mut())
            .find(|note| (note.consumer.as_str(), note.message) == (consumer, message))
            .is_some_and(|note| std::mem::replace(&mut note.has_succeeded, true));
        if !is_known && handled.has_run() {
            self.0.policy.breaker.succeeded(consumer, message, Instant::now());
        }
    }

    /// Notes that your own timeout has dropped the handler's call, and returns whether that handler has `attempts`.
    ///
    /// If so, call the handler once more with this `Received`, and ask for the [`verdict`](Self::verdict) on that result.
    /// The second call skips the body, and records a transient failure with the text `error`. Without it, a dropped call
    /// counts nothing, so a message that always hangs is never given up. A call that was still waiting for its
    /// connection costs no attempt.
    #[must_use]
    pub fn time_out(&self, error: &str) -> bool {
        self.unfinished().abort(Abort::Timeout(error.to_owned()))
    }

    /// Like [`time_out`](Self::time_out), for a panic with this message.
    #[doc(hidden)]
    #[must_use]
    pub fn note_panic(&self, message: &str) -> bool {
        self.unfinished().abort(Abort::Panic(message.to_owned()))
    }

    /// Whether the delivery has timed out or panicked, so that a further call only counts that failure.
    #[doc(hidden)]
    #[must_use]
    pub fn was_aborted(&self) -> bool {
        self.unfinished().was_aborted()
    }

    /// Whether the delivery has panicked, so that a further call only counts that failure.
    #[doc(hidden)]
    #[must_use]
    pub fn has_panicked(&self) -> bool {
        self.unfinished().has_panicked()
    }

    /// Returns the policy for this consumer's handler, with the handler's own `backoff` if it has one.
    pub(crate) fn policy_of(&self, consumer: &str) -> Cow<'_, Policy> {
        let backoff = self.trail().settings.and_then(|settings| settings.backoff_of(consumer));
        match backoff {
            Some((first, longest)) => Cow::Owned(self.0.policy.clone().backoff(first, longest).immediate(0)),
            None => Cow::Borrowed(&self.0.policy),
        }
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

/// What a handler returns on success: an [`Outcome`](crate::Outcome), a [`BatchOutcome`](crate::BatchOutcome), or `()`.
pub trait Handled {
    /// Whether the body ran. A duplicate does not show that an outage is over.
    fn has_run(&self) -> bool;

    /// For a batch, the positions of the messages that were processed.
    #[doc(hidden)]
    fn fresh_of_batch(&self) -> &[usize] {
        &[]
    }
}

impl Handled for () {
    fn has_run(&self) -> bool {
        true
    }
}

/// Hashes a message's identity for the circuit breaker. At worst, a collision makes it misjudge an attempt.
pub(crate) fn hash(message: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    hasher.finish()
}

/// A point in time by two clocks, because the monotonic one stops while the machine sleeps and the wall clock can be
/// set back. `elapsed` takes the longer of the two readings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment(pub(crate) Instant, SystemTime);

impl Moment {
    pub(crate) fn now() -> Self {
        Self(Instant::now(), SystemTime::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed().max(self.1.elapsed().unwrap_or_default())
    }
}
