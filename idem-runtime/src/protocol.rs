//! The delivery algorithm: begin, claim, seal, commit.

pub(crate) mod aside;
pub(crate) mod backoff;
pub(crate) mod connection;
pub(crate) mod decide;
pub(crate) mod first_use;
pub(crate) mod letter;
pub(crate) mod line;
pub(crate) mod points;
pub(crate) mod recall;
pub(crate) mod received;
pub(crate) mod request;
pub(crate) mod session;
pub(crate) mod source;
pub(crate) mod stores;
pub(crate) mod tenant;
pub(crate) mod trace;
