//! The example `shop` as a whole service.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod alerts;
mod backlog;
mod soak;
mod speed;
mod subscriptions;
mod upgrade;
mod world;
