//! Lists idem's metrics, and controls how much of your data its logs, health routes and consoles show.
//!
//! The guide's chapter [Observing](https://docs.rs/idem-sqlx/latest/idem/guide/observing/index.html) shows how to use
//! them.

use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "metrics")]
pub use crate::telemetry::catalog::{Instrument, METRICS, Metric, describe};
#[cfg(feature = "tracing")]
pub use crate::telemetry::log::hide_keys;
#[cfg(feature = "tracing")]
#[doc(hidden)]
pub use crate::telemetry::log::shows_keys;
#[cfg(feature = "metrics")]
pub use crate::telemetry::series::MAX_CONSUMERS;

static HIDES_DATA: AtomicBool = AtomicBool::new(false);

/// Hides payloads, keys and errors wherever this process would show them: in the library's spans and events, on the
/// health routes, and in every console that it serves. Call it at start-up.
///
/// The tables still hold that data, so `idem` and a console in another process show it. This does not affect what sqlx
/// logs, or the errors and the health that your own code receives.
pub fn hide_data() {
    HIDES_DATA.store(true, Ordering::Relaxed);
    #[cfg(feature = "tracing")]
    hide_keys();
}

/// Whether [`hide_data`] has been called.
#[doc(hidden)]
#[must_use]
pub fn hides_data() -> bool {
    HIDES_DATA.load(Ordering::Relaxed)
}
