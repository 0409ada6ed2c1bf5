//! Claims the contract's messages in the plain table.

use idem::delivery::BatchMessage;
use idem::message::OptionalKey;
use idem::{Batch, Delivery, Key};
pub(crate) use idem::{claim, idempotent, migrate, once};

pub(crate) const CLAIMS: &str = "SELECT count(*) FROM processed_messages";
pub(crate) const FORGET: &str = "DELETE FROM processed_messages";

pub(crate) fn of(consumer: &str, key: impl Key) -> Delivery<'_> {
    Delivery::of(consumer, key)
}

pub(crate) fn with_business_key(consumer: &str, key: impl OptionalKey, business_key: impl Key) -> Delivery<'_> {
    Delivery::with_business_key(consumer, key, business_key)
}

pub(crate) fn batch(consumer: &str) -> Batch<'_> {
    Batch::of(consumer)
}

pub(crate) fn push<'p, 'a>(batch: &'p mut Batch<'a>, key: impl Key) -> BatchMessage<'p, 'a> {
    batch.push(key)
}

/// The environment for another process that delivers.
pub(crate) fn variables() -> [(&'static str, String); 0] {
    []
}
