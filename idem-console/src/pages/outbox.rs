//! The pages on the outbox.

pub(crate) mod change;
mod filter;
pub(crate) mod list;
pub(crate) mod one;
