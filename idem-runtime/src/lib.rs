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

// `protocol` and `delivery` make a message take effect once, and `features`, `operating`, `expansion` and `databases`
// build on them. The other folders are the foundations, which import only each other.

mod backend;
mod databases;
pub mod delivery;
pub mod error;
#[cfg(feature = "outbox")]
mod event;
#[doc(hidden)]
pub mod expansion;
mod features;
#[doc(hidden)]
pub mod internal;
pub mod message;
mod operating;
mod protocol;
mod registry;
#[cfg(any(feature = "metrics", feature = "tracing"))]
mod telemetry;
mod util;
mod verdict;

// The groups are private, and users find these modules at the crate's root.
pub use features::coalescing;
#[cfg(feature = "declarations")]
pub use features::declarations;
pub use features::effects;
pub use features::failures;
pub use features::health;
#[cfg(feature = "outbox")]
pub use features::inbox;
#[cfg(feature = "outbox")]
pub use features::outbox;
#[cfg(feature = "outbox")]
pub use features::replicas;
pub use operating::doctor;
pub use operating::operator;
pub use operating::retention;
#[cfg(feature = "testing")]
pub use operating::testing;
pub use util::observe;

pub use backend::Backend;
pub use backend::options::InFlight;
pub use backend::options::Isolation;
pub use delivery::batch::Batch;
pub use delivery::builder::Delivery;
pub use delivery::claim::{Claimed, claim};
pub use delivery::fallback::batch;
#[cfg(feature = "memory")]
pub use delivery::memory::Memory;
pub use delivery::once::once;
pub use delivery::outcome::{BatchOutcome, Outcome};
pub use delivery::outer::{begin, commit};
#[cfg(feature = "outbox")]
pub use delivery::publish::publish;
pub use delivery::retry::retry;
pub use delivery::savepoint::savepoint;
pub use delivery::tx::Tx;
pub use delivery::worker::Worker;
pub use error::Error;
pub use error::transient::is_transient;
#[cfg(feature = "outbox")]
pub use event::draft::Event;
pub use features::dead_letters::table::DeadLetters;
#[cfg(feature = "outbox")]
pub use features::outbox::table::Outbox;
pub use message::key::{KafkaKey, Key};
pub use message::tenant::Tenant;
#[cfg(feature = "declarations")]
pub use operating::declare::{Declare, declare};
pub use operating::doctor::doctor;
pub use operating::retention::pruner::Pruner;
pub use operating::schema::{migrate, sql};
pub use protocol::source::{Source, Unprepared};
#[cfg(feature = "tls")]
pub use util::tls::install_tls_provider;
pub use verdict::kind::Verdict;
pub use verdict::policy::Policy;
pub use verdict::received::Received;
