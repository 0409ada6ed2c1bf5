//! Handlers that are written in the words of sqlx and axum.
#![deny(elided_lifetimes_in_paths)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod executor;
mod extractors;
