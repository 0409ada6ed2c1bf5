//! Small helpers that several parts of the runtime share, such as the servers' error codes and the calls into sqlx's
//! internals. They belong to the foundations, and know nothing about a delivery.
//!
//! May import only the other foundations.

#[doc(hidden)]
pub mod backoff;
pub(crate) mod codes;
#[cfg(feature = "fingerprint")]
pub(crate) mod content_hash;
pub(crate) mod copies;
#[doc(hidden)]
pub mod decode;
pub(crate) mod erased;
#[doc(hidden)]
pub(crate) mod finding;
pub mod observe;
pub(crate) mod queue_name;
pub(crate) mod rate;
pub(crate) mod redact;
pub mod sort;
pub(crate) mod sqlx_internals;
#[cfg(feature = "tls")]
pub(crate) mod tls;
pub(crate) mod warn;
