//! What a delivery publishes, until it is written.

pub(crate) mod bell;
pub(crate) mod draft;
pub(crate) mod headers;
pub(crate) mod id;
pub(crate) mod pending;
