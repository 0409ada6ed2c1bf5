//! The command line as an operator uses it: the real program, with real databases, in a real terminal.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod claims;
mod console;
mod days;
mod db;
mod dead;
mod declarations;
mod doctor;
mod effects;
mod faults;
mod indexes;
mod locks;
mod outbox;
mod pages;
mod prune;
mod rights;
mod run;
mod tables;
mod terminal;
mod unfit;
mod usage;
mod walks;
