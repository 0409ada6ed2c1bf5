//! P17: a program that was written against a release keeps working.
//!
//! `api/releases` has a directory for each release, named by its commit, with what that release promises. The
//! libraries' items of all releases are in one listing, `library.txt`. Today's code may promise more, but nothing less.
//! `RELEASING.md` says how to add a release.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod admin;
mod command_line;
mod deprecated;
mod headers;
mod help;
mod json;
mod library;
mod metrics;
mod pools;
mod releases;
mod tables;
