//! What `idem-axum` needs to answer an HTTP request with a handler.
//!
//! Unlike a message, a request has a client that reads the response, and no broker that redelivers it. So every
//! response is stored under the request's idempotency key, for that client. A request may also have a *business key*,
//! which names its *action*, such as paying one order. Only a successful request keeps the business key claimed.
//!
//! An endpoint runs the ordinary delivery inside an *exchange*, which lets a stored response through only if it is this
//! client's. The ledger's fingerprint names the client. Requests for one action take turns in memory, and each
//! connection needs a permit from the gate that `idem-axum`'s layer also uses.

pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod keys;
pub(crate) mod source;
