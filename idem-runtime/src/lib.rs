//! The runtime behind [`idem`](https://docs.rs/idem-sqlx). Use that crate instead: it re-exports this one, along with
//! the attribute.
//!
//! The modules are layered; `CONTRIBUTING.md` lists them.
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

mod background;
mod database;
pub mod delivery;
mod deprecated;
pub mod doctor;
#[doc(hidden)]
pub mod duration;
#[cfg(feature = "effects")]
pub mod effects;
pub mod error;
#[cfg(feature = "outbox")]
mod event;
#[doc(hidden)]
pub mod expansion;
pub mod failures;
mod fault;
mod finding;
mod format;
#[cfg(feature = "memory")]
mod memory;
pub mod message;
#[cfg(any(feature = "metrics", feature = "tracing"))]
pub mod observe;
#[cfg(feature = "outbox")]
pub mod outbox;
mod protocol;
pub mod retention;
mod schema;
#[cfg(feature = "testing")]
pub mod testing;
mod verdict;

pub use database::dialect::Backend;
pub use database::in_flight::InFlight;
pub use database::isolation::Isolation;
pub use delivery::batch::Batch;
pub use delivery::claim::{Claimed, claim};
pub use delivery::once::once;
pub use delivery::one::Delivery;
pub use delivery::one_by_one::batch;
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
pub use failures::dead_letters::DeadLetters;
#[cfg(feature = "memory")]
pub use memory::Memory;
pub use message::key::{KafkaKey, Key};
pub use message::tenant::Tenant;
#[cfg(feature = "outbox")]
pub use outbox::table::Outbox;
pub use protocol::source::{Source, Unprepared};
pub use retention::pruner::Pruner;
pub use schema::{migrate, sql};
pub use verdict::kind::Verdict;
pub use verdict::policy::Policy;
pub use verdict::received::Received;
