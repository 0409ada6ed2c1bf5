//! What `idem-axum` needs to answer an HTTP request with a handler.
//!
//! Unlike a message, a request has a client that reads the answer, and no broker that redelivers it. So every answer is
//! stored for the request's key and its client, but only a success keeps the business key claimed.

pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod keys;
pub(crate) mod source;
