//! The programs that the README and the guide quote, one module for each chapter. The suite `tidy` compares the quotes.
//!
//! rustfmt skips the modules, because their lines are broken to fit the page.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test that cannot go on fails")]
#![allow(clippy::unused_async, reason = "fakes stand in for clients that wait")]

#[rustfmt::skip]
mod arguments;
#[rustfmt::skip]
mod attribute;
#[rustfmt::skip]
mod brokers;
#[rustfmt::skip]
mod console;
#[rustfmt::skip]
mod converting;
#[rustfmt::skip]
mod databases;
#[rustfmt::skip]
mod deploying;
#[rustfmt::skip]
mod effects;
#[rustfmt::skip]
mod errors;
#[rustfmt::skip]
mod failures;
#[rustfmt::skip]
mod fairness;
#[rustfmt::skip]
mod going_faster;
#[rustfmt::skip]
mod inbox;
#[rustfmt::skip]
mod keys;
#[rustfmt::skip]
mod outbox;
#[rustfmt::skip]
mod production;
#[rustfmt::skip]
mod quick_start;
#[rustfmt::skip]
#[path = "../../examples/recipes/mod.rs"]
mod recipes;
mod sandbox;
#[rustfmt::skip]
mod service;
#[rustfmt::skip]
mod webhooks;
#[rustfmt::skip]
mod workers;
