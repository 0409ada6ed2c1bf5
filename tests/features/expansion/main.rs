//! The expansion among hostile lints and names: the test passes if this file compiles. The contract tests what the
//! handlers do; here each runs once, on SQLite.
#![deny(
    warnings,
    unused,
    nonstandard_style,
    future_incompatible,
    rust_2018_idioms,
    let_underscore,
    unreachable_pub,
    unused_lifetimes,
    unused_qualifications,
    single_use_lifetimes,
    elided_lifetimes_in_paths,
    missing_docs,
    unsafe_code,
    clippy::all,
    clippy::pedantic,
    clippy::nursery
)]
#![expect(
    clippy::expect_used,
    clippy::redundant_pub_crate,
    reason = "a test may fail; and rustc's unreachable_pub asks for the opposite"
)]

mod arguments;
mod handlers;
mod listed;
mod shadowed;
