//! One ordered service on each topology that users deploy: failovers, poolers and clusters of brokers.
//!
//! Each test prints how long the service took to recover. For those times, run it alone on an idle machine:
//!
//! ```sh
//! ./test.sh cargo test --workspace --all-features --test topologies -- --nocapture --test-threads=1
//! ```
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod databases;
mod nats;
mod poolers;
mod rabbitmq;
mod redis;
mod switch;
mod trial;
