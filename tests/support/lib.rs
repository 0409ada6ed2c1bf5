//! What the test suites share: a database for each test, a way to drop a future half-way, and a proxy that counts
//! requests and cuts connections.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on fails"
)]

mod broker;
mod cancel;
pub mod consuming;
pub mod examples;
pub mod findings;
mod fixture;
mod gateway;
pub mod own;
mod proxy;
mod publisher;
pub mod release;
mod shared_servers;
mod shuffle;
pub mod sites;

pub use broker::{Broker, Count};
pub use cancel::{cancelled_after, poll_times};
pub use fixture::{Fixture, Server};
pub use gateway::Gateway;
pub use proxy::{Proxy, Wire};
pub use publisher::Picky;
pub use shuffle::shuffled;
