//! The pages on dead letters.

pub(crate) mod bulk;
pub(crate) mod correct;
mod filter;
pub(crate) mod job;
pub(crate) mod list;
pub(crate) mod one;
