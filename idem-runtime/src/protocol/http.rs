//! What `idem-axum` needs to answer an HTTP request with a handler.
//!
//! A request differs from a message in that someone reads the answer, and nobody redelivers. So an answer belongs to the
//! request's key and its client, and only a success belongs to the business key.

pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod keys;
pub(crate) mod source;
