//! What `idem-axum` needs to answer an HTTP request with a handler.
//!
//! Unlike a message, a request has a client that reads the response, and no broker that redelivers it. So every
//! response is stored under the request's idempotency key, for that client. A request may also have a *business key*,
//! which names its *action*, such as paying one order. Only a successful request keeps the business key claimed.

pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod keys;
pub(crate) mod source;
