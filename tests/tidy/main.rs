//! Reads the repository instead of running the library: layers, manifests, and documents against the code.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod boundaries;
mod checks;
mod imports;
mod layers;
mod manual;
mod markdown;
mod repository;
mod siblings;
mod source;
