//! The runtime behind [`idem`](https://docs.rs/idem-sqlx). Use that crate instead: it re-exports this one, along with
//! the attribute.
//!
//! `ARCHITECTURE.md` in the repository explains the design.
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(
    not(all(feature = "postgres", feature = "mysql", feature = "sqlite")),
    allow(
        dead_code,
        irrefutable_let_patterns,
        unreachable_code,
        unreachable_patterns,
        unused_imports,
        unused_mut,
        unused_variables,
        clippy::never_loop,
        clippy::unused_async,
        reason = "each database uses some of it"
    )
)]

mod archive;
mod attempts;
mod backend;
mod background;
#[doc(hidden)]
pub mod backoff;
pub mod coalescing;
mod codes;
mod copies;
mod dead_letters;
#[cfg(feature = "declarations")]
pub mod declarations;
#[cfg(feature = "declarations")]
mod declare;
#[doc(hidden)]
pub mod decode;
pub mod delivery;
mod deprecated;
pub mod doctor;
#[doc(hidden)]
pub mod duration;
pub mod effects;
mod engines;
pub mod error;
#[cfg(feature = "outbox")]
mod event;
#[doc(hidden)]
pub mod expansion;
pub mod failures;
mod finding;
mod format;
pub mod health;
mod history;
#[cfg(feature = "outbox")]
pub mod inbox;
#[cfg(feature = "memory")]
mod memory;
pub mod message;
#[cfg(feature = "mysql")]
mod mysql;
pub mod observe;
pub mod operator;
#[cfg(feature = "outbox")]
pub mod outbox;
#[cfg(feature = "postgres")]
mod postgres;
mod protocol;
mod pruning;
mod reach;
mod registry;
#[cfg(feature = "outbox")]
pub mod replicas;
pub mod retention;
mod schema;
#[cfg(feature = "sqlite")]
mod sqlite;
mod sqlx_internals;
#[cfg(any(feature = "metrics", feature = "tracing"))]
mod telemetry;
#[cfg(feature = "outbox")]
#[doc(hidden)]
pub mod test_support;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "tls")]
mod tls;
mod verdict;

// Define these modules even when their feature is off, because `idem-sqlx` re-exports their items unconditionally.
#[cfg(not(feature = "outbox"))]
#[doc(hidden)]
pub mod inbox {
    pub use crate::copies::{FirstCopy, held_up_by};
}
#[cfg(not(feature = "outbox"))]
#[doc(hidden)]
pub mod outbox {}
#[cfg(not(feature = "outbox"))]
#[doc(hidden)]
pub mod replicas {}

pub use backend::Backend;
pub use backend::options::InFlight;
pub use backend::options::Isolation;
pub use dead_letters::table::DeadLetters;
#[cfg(feature = "declarations")]
pub use declare::{Declare, declare};
pub use delivery::batch::Batch;
pub use delivery::builder::Delivery;
pub use delivery::claim::{Claimed, claim};
pub use delivery::fallback::batch;
pub use delivery::once::once;
pub use delivery::outcome::{BatchOutcome, Outcome};
pub use delivery::outer::{begin, commit};
#[cfg(feature = "outbox")]
pub use delivery::publish::publish;
pub use delivery::retry::retry;
pub use delivery::savepoint::savepoint;
pub use delivery::tx::Tx;
pub use delivery::worker::Worker;
#[doc(hidden)]
pub use deprecated::*;
pub use doctor::doctor;
pub use error::Error;
pub use error::transient::is_transient;
#[cfg(feature = "outbox")]
pub use event::draft::Event;
#[cfg(feature = "memory")]
pub use memory::Memory;
pub use message::key::{KafkaKey, Key};
pub use message::tenant::Tenant;
#[cfg(feature = "outbox")]
pub use outbox::table::Outbox;
pub use protocol::source::{Source, Unprepared};
pub use retention::pruner::Pruner;
pub use schema::{migrate, sql};
#[cfg(feature = "tls")]
pub use tls::install_tls_provider;
pub use verdict::kind::Verdict;
pub use verdict::policy::Policy;
pub use verdict::received::Received;
