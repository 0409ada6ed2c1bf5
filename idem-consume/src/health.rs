//! A consumer's health.

pub(crate) mod finding;
pub(crate) mod meters;
pub(crate) mod progress;
pub(crate) mod status;
