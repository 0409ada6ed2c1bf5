//! pgbouncer in transaction mode, with more clients than server connections: each transaction may run in another
//! session. The guide's chapter `databases.md` relies on these tests.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod coalescing;
mod data;
mod faults;
mod handlers;
mod imitations;
mod load;
mod prepared;
mod setup;
