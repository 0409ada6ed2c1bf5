//! Lists idem's metrics, and controls how much of your data its logs, health routes and consoles show.
//!
//! The guide's chapter [Monitoring](https://docs.rs/idem-sqlx/latest/idem/guide/observing/index.html) shows how to use
//! them.
//!
//! # Logs of statements
//!
//! sqlx logs the text of statements under the target `sqlx::query`, as a warning if one takes over a second. A database
//! server logs those that fail, and slow ones if you ask it to. That text never has payloads, headers, stored results,
//! effects' requests and answers, error texts, or what you search for in payloads.
//!
//! It may have **keys, message ids, topics, fingerprints and names**, also under `hide_data()`. If they hold personal
//! data, filter out `sqlx::query`, and restrict access to the server's log.
//!
//! The other data is sent as parameters, so a server that logs the parameters of your own statements logs these too:
//!
//! | Server | Setting | What it logs | Remedy |
//! |---|---|---|---|
//! | PostgreSQL | `log_statement`, `log_min_duration_statement` or sampling | Parameters | `log_parameter_max_length = 0` |
//! | PostgreSQL | `log_parameter_max_length_on_error` other than 0 | The parameters of a statement that fails | Keep the default of 0. |
//! | PostgreSQL | `log_error_verbosity`, by default | The start of each value in a row that violates a `CHECK` or `NOT NULL` constraint | `log_error_verbosity = terse` |
//! | MySQL, MariaDB | `general_log`, or a `long_query_time` that catches fast statements | Statements with their parameters filled in | Turn it off, or raise it. |
//!
//! Audit plugins, the binary log and the write-ahead log have the data too. On MySQL and MariaDB, a session keeps the
//! last data in its variables `@idem_data_N` until it gets the next.

use std::sync::atomic::{AtomicBool, Ordering};

#[cfg(feature = "metrics")]
pub use crate::telemetry::catalog::{Instrument, METRICS, Metric, describe};
#[cfg(feature = "tracing")]
pub use crate::telemetry::log::hide_keys;
#[cfg(feature = "metrics")]
pub use crate::telemetry::series::MAX_CONSUMERS;

static HIDES_DATA: AtomicBool = AtomicBool::new(false);

/// Hides payloads, keys and errors wherever this process would show them: in the library's spans and events, on the
/// health routes, and in every console that it serves. Call it at start-up.
///
/// The tables still hold dead letters, waiting messages and events, so `idem` and a console in another process show their
/// data. This does not affect what sqlx logs, or the errors and the health that your own code receives.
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
