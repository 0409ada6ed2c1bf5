//! P17: a program that follows the last release's docs keeps working.
//!
//! `releases` has one directory, named by that release's commit, with a snapshot of its command line, JSON, metrics and
//! tables. Today's code may offer more. To take something away on purpose, delete its lines there, and give the upgrade step in
//! the changelog. `RELEASING.md` says how to replace the snapshot.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod admin;
mod command_line;
mod help;
mod json;
mod metrics;
mod programs;
mod snapshot;
mod tables;
