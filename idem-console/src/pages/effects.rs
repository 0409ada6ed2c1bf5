//! The pages on effects, which are the recorded calls to external APIs.

pub(crate) mod list;
pub(crate) mod one;
mod outcome;
pub(crate) mod settle;
