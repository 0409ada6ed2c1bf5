//! The programs of the README and of the tutorial. With `path`, two of them find the same `handlers.rs` beside them.
#![allow(clippy::duplicate_mod, reason = "the handlers are compiled for each database")]
#![allow(unreachable_pub, reason = "the handlers are written for a program of their own")]

mod first_handler;
mod first_service;
#[path = "quick_start/on_a_file.rs"]
mod on_a_file;
#[path = "quick_start/on_servers.rs"]
mod on_servers;
