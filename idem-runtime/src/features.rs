//! What a program can add to a plain delivery: attempts and dead letters, effects, the outbox, the inbox and more.
//!
//! A feature that has a table keeps its queries, its pruning and its checks in its own folder, and lists the columns in
//! `backend/tables.rs`. The helpers that features share, such as `background` and `pruning`, are here too.
//!
//! May import the foundations, `protocol` and `delivery`.

pub(crate) mod archive;
pub(crate) mod attempts;
pub(crate) mod background;
pub mod coalescing;
#[cfg(all(feature = "fingerprint", feature = "outbox"))]
pub(crate) mod content_ids;
pub(crate) mod dead_letters;
#[cfg(feature = "declarations")]
pub mod declarations;
pub mod effects;
pub(crate) mod engines;
pub mod failures;
pub(crate) mod finished;
pub(crate) mod format;
pub mod health;
pub(crate) mod history;
pub(crate) mod http;
#[cfg(feature = "outbox")]
pub mod inbox;
#[cfg(feature = "outbox")]
pub mod outbox;
pub(crate) mod pruning;
pub(crate) mod reach;
#[cfg(feature = "outbox")]
pub mod replicas;
#[cfg(feature = "outbox")]
#[doc(hidden)]
pub mod test_support;
