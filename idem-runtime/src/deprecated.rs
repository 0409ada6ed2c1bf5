//! The names of earlier releases, so that their programs keep working. The library itself uses none of these.
//!
//! An item that has only moved is re-exported. An item that has a new name gets a deprecated alias.

use crate::backend::Backend;
use crate::delivery::tx::Tx;

pub use crate::delivery::batch::ClaimedBatch;
pub use crate::delivery::claim::{Claim, StoredValue};
pub use crate::delivery::once::AsyncFunc;
pub use crate::error::cause::Cause;
pub use crate::error::convert::AsError;
pub use crate::error::step::Step;
pub use crate::message::{
    Day, Fingerprint, InvalidConsumer, InvalidKey, InvalidTime, InvalidValue, InvalidVersion, KeyWriter,
    MAX_CONSUMER_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, OptionalKey, Replay, Time, Version,
};
pub use crate::operating::doctor::doctor_with;
pub use crate::operating::retention::{
    Archive, Due, Handler, InvalidRetain, InvalidWindow, PruneError, Pruned, Retain, Windows, handlers,
};
pub use crate::util::finding::{Finding, Report, Severity};
#[cfg(feature = "postgres")]
#[allow(deprecated, reason = "programs that use the alias get the warning")]
pub use crate::{databases::postgres::deprecated::Partition, operating::retention::Days};

/// The earlier name of [`Batch`](crate::Batch).
#[doc(hidden)]
#[deprecated(note = "renamed to `idem::Batch`")]
pub type Deliveries<'a> = crate::delivery::batch::Batch<'a>;

/// The earlier name of [`BatchMessage`](crate::delivery::BatchMessage).
#[doc(hidden)]
#[deprecated(note = "renamed to `idem::delivery::BatchMessage`")]
pub type Pushed<'p, 'a> = crate::delivery::batch::BatchMessage<'p, 'a>;

/// The connection that a [`Source`](crate::Source) lends to a delivery.
#[doc(hidden)]
#[deprecated(note = "an internal type, which no program needs: pass a pool, a connection or a transaction")]
pub type Lease<'c, DB> = crate::protocol::connection::ConnectionGuard<'c, DB>;

impl<DB: Backend> Tx<'_, DB> {
    /// Idempotency keys for calls to other services: one for each fresh message, in order. Each is the consumer, a
    /// colon, and the stored form of the business key or, without one, of the message's key. It has at most 1280 bytes.
    ///
    /// # Why it is deprecated
    ///
    /// Different effects can get the same key, and the provider then drops the second one. All versions of a key share
    /// it, and so do the consumer `a` with the key `b:c` and the consumer `a:b` with the key `c`. The call also holds
    /// the transaction open, and nothing stops a repetition after the provider has forgotten the key.
    ///
    /// # Moving to `#[effect]`
    ///
    /// An effect has a different key. A message that has called with the old key, but is not yet committed, would be
    /// charged again under the new one. So keep sending the old key for every message that the old program may have
    /// seen, whether it is in the broker or in the dead letters:
    ///
    /// 1. Choose a moment by which no process of the old program will run any more.
    /// 2. In the effect's `call`, send the effect's `key` only for messages that were produced after that moment, by a
    ///    time that is part of the message. For all others, send the old key, built as described above.
    /// 3. Remove the old key once no earlier message can be delivered or replayed.
    #[deprecated(
        note = "versions of one key, and consumers with a colon in their name, can share these keys. Use `#[effect]`, \
                but keep sending the old key for messages that may have called already, or they are charged twice: \
                this method's documentation has the steps"
    )]
    #[must_use]
    pub fn idempotency_keys(&self) -> Vec<String> {
        let key = |effect| format!("{}:{effect}", self.consumer);
        match self.business_key {
            Some(effect) => vec![key(effect)],
            None => self.keys.iter().copied().map(key).collect(),
        }
    }
}
