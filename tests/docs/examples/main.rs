//! Runs the examples as their readers do. The examples that consume from a broker are in `tests/integrations/brokers`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod adapters;
mod attribute_only;
mod batch;
mod billing;
mod first_steps;
mod mqtt;
mod payment;
mod projection;
mod prove;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod retention;
mod shop;
mod webhook;
