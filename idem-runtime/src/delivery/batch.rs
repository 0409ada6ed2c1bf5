//! `Batch`: many messages that are claimed and processed in one transaction, without the attribute.

use crate::backend::Backend;
use crate::backend::options::{InFlight, Isolation};
use crate::delivery::claim::{Claim, ClaimResult, start};
use crate::error::Error;
use crate::message::consumer;
use crate::message::fingerprint::{Digest, Fingerprint};
use crate::message::key::{EncodedKey, Key};
use crate::message::time::Time;
use crate::protocol::request::{BatchEntry, BatchRequest, Invalid, MessageRequest, Request};
use crate::protocol::source::Source;
use crate::protocol::trace::Trace;

/// A batch of messages that are claimed in one statement and processed in one transaction.
///
/// This does what the attribute's `each` does, for code that does not use the attribute.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, ids: &[String]) -> Result<(), Box<dyn std::error::Error>> {
/// let mut batch = idem::Batch::of("billing");
/// for id in ids {
///     batch.push(id);
/// }
/// let claimed = batch.claim(pool).await?;
/// if let Some(mut claim) = claimed.claim {
///     for index in claimed.fresh {
///         sqlx::query("INSERT INTO credits (message) VALUES (?)").bind(&ids[index]).execute(&mut *claim).await?;
///     }
///     claim.commit().await?;
/// }
/// // Acknowledge all of them here.
/// # Ok(())
/// # }
/// ```
///
/// If anything fails before the commit, the whole batch is rolled back, and none of its messages counts as processed.
///
/// Claims are inserted in the order of their keys, whatever the order of the messages, so overlapping batches do not
/// deadlock.
#[derive(Debug, Clone)]
#[must_use = "a batch does nothing until it is claimed"]
pub struct Batch<'a> {
    consumer: &'a str,
    request: Result<BatchRequest<'a>, Invalid>,
    /// Set if attempts are counted and the batch has only one message. The batch is then delivered as that single
    /// message, so that a failure is counted against it.
    pub(crate) single: Option<MessageRequest<'a>>,
}

#[allow(clippy::needless_pass_by_value, reason = "callers may pass a reference or a value")]
impl<'a> Batch<'a> {
    /// Creates an empty batch for this consumer. See [`Batch`] for an example.
    pub fn of(consumer: &'a str) -> Self {
        let request = consumer::check(consumer).map_err(Invalid::from).map(|()| BatchRequest {
            consumer,
            messages: Vec::new(),
            has_letters: false,
            from_plain: false,
            in_flight: InFlight::Wait,
            isolation: None,
        });
        Self {
            consumer,
            request,
            single: None,
        }
    }

    /// Adds the message with this key; chain its other arguments to the result. An invalid key fails the whole batch
    /// when it is claimed.
    pub fn push(&mut self, key: impl Key) -> BatchMessage<'_, 'a> {
        match (EncodedKey::new(&key), &mut self.request) {
            (Ok(key), Ok(request)) => request.messages.push(BatchEntry {
                key,
                fingerprint: None,
                day: None,
            }),
            (Err(invalid), Ok(_)) => self.request = Err(invalid.into()),
            (_, Err(_)) => {}
        }
        BatchMessage(&mut self.request)
    }

    /// See [`Delivery::from_plain`](crate::Delivery::from_plain).
    pub fn from_plain(mut self) -> Self {
        if let Ok(request) = &mut self.request {
            request.from_plain = true;
        }
        self
    }

    /// Sets how long to wait when another worker is still processing one of the messages.
    pub fn in_flight(mut self, in_flight: InFlight) -> Self {
        if let Ok(request) = &mut self.request {
            request.in_flight = in_flight;
        }
        self
    }

    /// Sets the isolation level of the transaction, instead of the session's own.
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        if let Ok(request) = &mut self.request {
            request.isolation = Some(isolation);
        }
        self
    }

    /// For the attribute: [`with_letters`](Self::with_letters), if the source has asked to count the attempts.
    #[doc(hidden)]
    pub fn with_letters_if(self, counts_attempts: bool) -> Self {
        if counts_attempts { self.with_letters() } else { self }
    }

    /// For the attribute, after all other arguments: the handler has `attempts`.
    #[doc(hidden)]
    pub fn with_letters(mut self) -> Self {
        if let Ok(request) = &mut self.request {
            request.has_letters = true;
            self.single = request.single();
        }
        self
    }

    /// Begins a transaction and claims the messages in it.
    ///
    /// # Errors
    ///
    /// Those of [`claim`](crate::claim()), for the whole batch. An empty batch takes no connection.
    pub async fn claim<'c, S, DB>(self, source: S) -> Result<ClaimedBatch<'c, DB>, Error>
    where
        S: Source<'c, Database = DB>,
        DB: Backend,
    {
        let request = self.request()?;
        let (claim, are_fresh) = if request.messages.is_empty() {
            (None, Vec::new())
        } else {
            match start(source, Request::Batch(request)).await? {
                ClaimResult::Fresh(claim, are_fresh) => (Some(claim), are_fresh),
                ClaimResult::Ended(decision, trace) => {
                    trace.skipped(&decision);
                    (None, Vec::new())
                }
            }
        };
        let (fresh, duplicates) = (0..request.messages.len()).partition(|index| are_fresh.get(*index) == Some(&true));
        Ok(ClaimedBatch {
            claim,
            fresh,
            duplicates,
        })
    }

    /// Returns the validated request. An invalid one is logged as a failed delivery, so call this once per run.
    pub(crate) fn request(&self) -> Result<&BatchRequest<'a>, Error> {
        let request = self.request.as_ref().map_err(|invalid| invalid.clone().into());
        request.inspect_err(|error| Trace::refused(self.consumer, error))
    }
}

/// The message added by [`Batch::push`], for setting its other arguments.
#[derive(Debug)]
pub struct BatchMessage<'p, 'a>(&'p mut Result<BatchRequest<'a>, Invalid>);

#[allow(clippy::needless_pass_by_value, reason = "callers may pass a reference or a value")]
#[allow(clippy::return_self_not_must_use, reason = "the message is already in the batch")]
impl BatchMessage<'_, '_> {
    /// Content that must be equal in all deliveries of the message: see
    /// [`Delivery::fingerprint`](crate::Delivery::fingerprint). A mismatch fails the whole batch.
    pub fn fingerprint(self, content: impl Fingerprint) -> Self {
        self.set(|message| {
            message.fingerprint = Some(Digest::compute(&content)?);
            Ok(())
        })
    }

    /// The time that determines the day under which the message is claimed: see
    /// [`Delivery::time`](crate::Delivery::time). A day that is no longer kept fails the whole batch.
    pub fn time(self, time: impl Time) -> Self {
        self.set(|message| {
            message.day = Some(time.day()?);
            Ok(())
        })
    }

    /// Changes the last message, unless the batch already has an error: the first error is the one to report.
    fn set(self, change: impl FnOnce(&mut BatchEntry) -> Result<(), Invalid>) -> Self {
        if let Ok(request) = self.0
            && let Some(message) = request.messages.last_mut()
            && let Err(invalid) = change(message)
        {
            *self.0 = Err(invalid);
        }
        self
    }
}

/// The result of [`Batch::claim`]. The indexes count the messages in the order in which they were pushed, from 0.
#[must_use = "a claim must be committed; dropping it rolls it back, and its messages count as not processed"]
pub struct ClaimedBatch<'c, DB: Backend> {
    /// The claim of all fresh messages, if there are any. Do their work on it, commit it, and then acknowledge all
    /// messages.
    pub claim: Option<Claim<'c, DB>>,
    /// The new messages, in order.
    pub fresh: Vec<usize>,
    /// The duplicates: of earlier deliveries, or of an earlier message in the same batch.
    pub duplicates: Vec<usize>,
}
