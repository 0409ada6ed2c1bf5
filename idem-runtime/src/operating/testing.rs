//! Proves that your handler takes effect exactly once, whatever happens to its deliveries. Enable the feature `testing`
//! for your tests:
//!
//! ```toml
//! [dev-dependencies]
//! idem-sqlx = { path = "../idem", default-features = false, features = ["testing"] }
//! ```
//!
//! [`Proof`] runs the handler once and records the state that your closure reads. Then it repeats the delivery, each
//! time from a fresh start: twice, many times at once, cancelled at each point at which it waits, failed and killed
//! before and after the commit, and with each write refused. It redelivers the message as a broker would, and compares
//! the state. The [`Evidence`] names each step with a different result:
//!
//! ```text
//! the handler is not safe to redeliver: 3 findings in 31 steps
//!
//! - cancelled at await 9 and redelivered: credits: 10 -> 20
//!   Something was written outside of the delivery's transaction, …
//! ```
//!
//! # What it finds
//!
//! - a write through a pool or another connection, or before the claim;
//! - a call to another system without an idempotency key, if `state` counts such calls (to a fake that you put in its
//!   place);
//! - an `#[effect]` whose `call` does not send its key, or whose `find` misses a call that has succeeded;
//! - a database error that is ignored, so that part of the effect is lost;
//! - a claim, a transaction or a connection that is leaked (`std::mem::forget`), or dropped without its commit;
//! - state in a `static` or a cache that survives a rollback;
//! - a key that differs from delivery to delivery;
//! - an error type that hides from [`is_transient`](crate::is_transient) that the connection was lost.
//!
//! # What it does not find
//!
//! - anything that `state` does not read;
//! - anything that only happens with other messages: prove a handler once for each kind of message that takes a
//!   different path through it;
//! - two different messages that interfere with each other;
//! - on SQLite, an error that is ignored in a savepoint, if the handler goes on writing after it;
//! - on PostgreSQL, TRUNCATE;
//! - an effect's error that is classified wrongly, a provider's window that is declared too long, and a `find` that
//!   says `Never` while a request is on its way;
//! - what a consumer writes in its own transaction after the last handler that joined it;
//! - a consumer that acknowledges [`Error::InFlight`](crate::Error::InFlight).
//!
//! # How it works
//!
//! Connections are killed on PostgreSQL and MySQL. Writes are refused by triggers. On PostgreSQL they fire for each
//! statement and live in the delivery's own transaction. On SQLite and MySQL they fire for each row. SQLite's are
//! temporary; MySQL's exist in the database itself, from before the first refused write until after the last. A test
//! that is killed in between leaves them behind, without effect, for the next proof to drop. The handler must run on
//! the task that runs the proof: what `deliver` spawns is not seen.
//!
//! An `#[effect]` is killed before its call, after it, and after its result is stored. The lease of a killed worker
//! ends at once, and so does the provider's settle time. A step that leaves the effect
//! [uncertain](Evidence::uncertain_steps) ends there, without a dead letter. Under `attempts`, the proof's own faults
//! are not counted.
//!
//! A handler with `coalesce` runs alone in a proof. The steps that fail it before the commit, or cancel it, do to its
//! body what a group that is rolled back does: they undo its writes, and run it again.
//!
//! The library itself injects the faults. Without the feature, none of that code is compiled. With it, each point
//! outside of a proof only checks a thread-local variable.

pub(crate) mod advice;
pub(crate) mod bench;
pub(crate) mod injected;
pub(crate) mod proof;
pub(crate) mod report;
pub(crate) mod steps;
pub(crate) mod watch;

pub use crate::operating::testing::proof::{Proof, State};
pub use crate::operating::testing::report::{Evidence, Violation};
