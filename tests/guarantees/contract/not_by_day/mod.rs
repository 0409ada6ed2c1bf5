//! The part of the contract that `days` and `days_from_plain` leave out, because they would run the same code again.
//!
//! Versions are always claimed in the plain table. In the other tests, the claim's SQL plays no part.

mod find;
mod gapless;
mod io_errors;
mod marks;
mod retries;
mod savepoint;
mod savepoint_cancel;
mod version;
mod version_race;
