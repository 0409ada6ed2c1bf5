//! What the caller of a delivery gets if it succeeds.

use crate::error::Error;
use crate::message::replay::Codec;
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::trace::Trace;
use crate::verdict::received::results::Handled;

/// The result of a delivery. Every variant is safe to acknowledge: the message's effect is committed. If the delivery
/// joined your own transaction, it is safe once [`commit`](crate::commit) has returned `Ok`.
///
/// A delivery that fails returns an `Err` instead of an outcome. Do not acknowledge the message then, unless the error
/// is [`Error::GivenUp`](crate::Error::GivenUp).
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, event_id: &str) -> Result<(), sqlx::Error> {
/// use idem::Outcome;
/// use sqlx::SqliteConnection;
///
/// let outcome = idem::once(pool, "billing", event_id, async |tx: &mut SqliteConnection| {
///     let result = sqlx::query("UPDATE accounts SET credits = credits + 1").execute(tx).await?;
///     Ok::<_, sqlx::Error>(result.rows_affected())
/// })
/// .await?;
///
/// match outcome {
///     Outcome::Processed(rows) => println!("credited {rows} accounts"),
///     Outcome::Duplicate | Outcome::Replayed(_) => println!("an earlier delivery did this"),
///     Outcome::Stale => println!("a newer version was already applied"),
/// }
/// // Acknowledge the message in every case.
/// # Ok(())
/// # }
/// ```
///
/// The enum is exhaustive, so a `match` names each case and the compiler tells you when one is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[must_use = "an outcome says whether this delivery ran the handler or an earlier one did; match it, or write `let _ =` to acknowledge either way"]
pub enum Outcome<T> {
    /// The handler ran, and its transaction is committed (or, in your own transaction, its savepoint is released and
    /// your COMMIT decides).
    Processed(T),
    /// An earlier delivery of this message was processed (perhaps in the transaction that this one joined); the handler
    /// did not run.
    Duplicate,
    /// Like [`Duplicate`](Outcome::Duplicate), with the value that the earlier delivery returned. Only handlers with
    /// `replay` return it.
    Replayed(T),
    /// A newer version for the same key was already applied, so this one is obsolete; the handler did not run. Only
    /// handlers with `version` return it.
    Stale,
}

impl<T> Outcome<T> {
    /// Builds the outcome of a delivery whose body did not run. This also reports the delivery's end to logs and
    /// metrics through `trace`. That cannot happen earlier, because decoding the stored value may fail.
    pub(crate) fn from_decision(decision: &Decision, codec: Option<Codec<T>>, mut trace: Trace) -> Result<Self, Error> {
        let outcome = match (decision, codec) {
            (Decision::Stale, _) => Ok(Self::Stale),
            (Decision::Duplicate(Earlier { value: Some(json), .. }), Some(codec)) => {
                (codec.decode)(json).map(Self::Replayed).map_err(Error::from)
            }
            _ => Ok(Self::Duplicate),
        };
        match &outcome {
            Ok(_) => trace.skipped(decision),
            Err(error) => trace.failed(error),
        }
        outcome
    }

    /// The handler's value, from this delivery or from an earlier one.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// # use idem::Outcome;
    /// assert_eq!(Outcome::Processed(7).value(), Some(7));
    /// assert_eq!(Outcome::<i32>::Duplicate.value(), None);
    /// ```
    pub fn value(self) -> Option<T> {
        match self {
            Outcome::Processed(value) | Outcome::Replayed(value) => Some(value),
            Outcome::Duplicate | Outcome::Stale => None,
        }
    }

    /// Whether this delivery ran the handler.
    pub fn is_processed(&self) -> bool {
        matches!(self, Outcome::Processed(_))
    }

    /// Whether an earlier delivery of the same message was processed: [`Duplicate`](Outcome::Duplicate) or
    /// [`Replayed`](Outcome::Replayed).
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Outcome::Duplicate | Outcome::Replayed(_))
    }

    /// Maps the handler's value, and keeps the variant.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Outcome::Processed(value) => Outcome::Processed(change(value)),
            Outcome::Duplicate => Outcome::Duplicate,
            Outcome::Replayed(value) => Outcome::Replayed(change(value)),
            Outcome::Stale => Outcome::Stale,
        }
    }
}

/// The result of delivering a batch (`each`): the new messages were processed together, in one transaction, and the
/// others earlier. All of them are safe to acknowledge.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[must_use = "it says which messages this delivery processed; look at it, or write `let _ =` to acknowledge all"]
pub struct BatchOutcome<T> {
    /// The handler's value; `None` if no message was new, so the handler did not run.
    pub value: Option<T>,
    /// The positions in the batch of the messages that were processed, from 0 and in order.
    pub fresh: Vec<usize>,
    /// The positions of the messages that duplicate an earlier delivery, or an earlier message in the same batch.
    pub duplicates: Vec<usize>,
}

impl<T> BatchOutcome<T> {
    pub(crate) fn new(fresh: &[bool], value: Option<T>) -> Self {
        let (new, duplicates) = (0..fresh.len()).partition(|index| fresh[*index]);
        Self {
            value,
            fresh: new,
            duplicates,
        }
    }
}

impl<T> Handled for Outcome<T> {
    fn has_run(&self) -> bool {
        self.is_processed()
    }
}

impl<T> Handled for BatchOutcome<T> {
    fn has_run(&self) -> bool {
        self.value.is_some()
    }

    fn fresh_of_batch(&self) -> &[usize] {
        &self.fresh
    }
}
