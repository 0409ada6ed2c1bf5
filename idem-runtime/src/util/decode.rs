//! Reads headers and payloads as other programs write them. `idem-consume` finds ids and orders with the same code.

mod bytes;
#[cfg(feature = "json")]
mod cause;
#[cfg(feature = "json")]
mod field;
mod headers;
#[cfg(feature = "json")]
pub(crate) mod json;
pub(crate) mod undecoded;

#[cfg(feature = "inflate")]
pub use crate::util::decode::bytes::inflate;
pub use crate::util::decode::bytes::{is_gzip, without_byte_order_mark};
#[cfg(feature = "json")]
pub use crate::util::decode::cause::envelope;
#[cfg(feature = "json")]
pub use crate::util::decode::field::field;
pub use crate::util::decode::headers::{EVENT_KEY, MISSING_FIELD, ORDERED, TOMBSTONE, exact_header, header};
