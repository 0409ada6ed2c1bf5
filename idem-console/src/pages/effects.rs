//! The pages on effects.

pub(crate) mod list;
pub(crate) mod one;
mod outcome;
pub(crate) mod settle;
