//! The command line as an operator uses it: the real program, with real databases, in a real terminal.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test fails by panicking"
)]

#[path = "cli/claims.rs"]
mod claims;
#[path = "cli/days.rs"]
mod days;
#[path = "cli/db.rs"]
mod db;
#[path = "cli/dead.rs"]
mod dead;
#[path = "cli/doctor.rs"]
mod doctor;
#[path = "cli/effects.rs"]
mod effects;
#[path = "cli/faults.rs"]
mod faults;
#[path = "cli/indexes.rs"]
mod indexes;
#[path = "cli/locks.rs"]
mod locks;
#[path = "cli/outbox.rs"]
mod outbox;
#[path = "cli/pages.rs"]
mod pages;
#[path = "cli/prune.rs"]
mod prune;
#[path = "cli/rights.rs"]
mod rights;
#[path = "cli/run.rs"]
mod run;
#[path = "cli/tables.rs"]
mod tables;
#[path = "cli/terminal.rs"]
mod terminal;
#[path = "cli/unfit.rs"]
mod unfit;
#[path = "cli/usage.rs"]
mod usage;
#[path = "cli/walks.rs"]
mod walks;
