#![doc = include_str!("../README.md")]

// Import the runtime as `idem`, so that this crate uses the same paths as users do.
extern crate idem_runtime as idem;

mod answer;
mod body;
mod detach;
mod endpoint;
mod fingerprint;
mod handler;
mod key;
mod layer;
mod nesting;
mod problem;
mod reply;
mod response;
mod running;
mod service;
mod transaction;

pub use crate::handler::{Endpoint, EndpointFn, endpoint};
pub use crate::key::IdempotencyKey;
pub use crate::layer::IdempotencyLayer;
pub use crate::reply::{Refusal, Reply};
pub use crate::response::MAX_RESPONSE_BYTES;
pub use crate::service::Idempotency;
pub use crate::transaction::Transaction;

/// What [`consumer!`] needs of the crate `idem`, which depends on this one.
#[doc(hidden)]
pub mod __idem {
    pub use idem_macros::idempotent;
    pub use idem_runtime::{Backend, Error, Tx, expansion as __private};
}

/// Declares a consumer and its windows, and returns its name for [`IdempotencyLayer::atomic`].
///
/// `retain` and `redelivery` are those of `#[idempotent]`: the compiler checks them, and the pruner and the doctor read
/// them. `redelivery` is how long clients may repeat a request. A request that is repeated after `retain` runs again.
///
/// ```
/// let consumer = idem::http::consumer!("payments", retain = "2d", redelivery = "24h");
/// assert_eq!(consumer, "payments");
/// ```
#[macro_export]
macro_rules! consumer {
    ($name:tt, retain = $retain:tt $(, redelivery = $redelivery:tt)? $(,)?) => {{
        use $crate::__idem;

        // Declare a dummy handler, which is never called. Its attribute validates `retain` and `redelivery`, and
        // registers them so that the pruner knows how long to keep this consumer's keys.
        #[allow(dead_code)]
        #[__idem::idempotent(
            crate = "__idem", key = "key", consumer = $name, retain = $retain $(, redelivery = $redelivery)?
        )]
        async fn idempotency_layer<DB: __idem::Backend>(
            _: &mut __idem::Tx<'_, DB>,
            key: &str,
        ) -> ::core::result::Result<(), __idem::Error> {
            ::core::result::Result::Ok(())
        }
        $name
    }};
}
