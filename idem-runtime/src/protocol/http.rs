//! What `idem-axum` needs to answer an HTTP request with a handler.
//!
//! Unlike a message, a request has a client that reads the response, and no broker that redelivers it. So every
//! response is stored under the request's idempotency key, for that client. A request may also have a *business key*,
//! which names its *action*, such as paying one order. Only a successful request keeps the business key claimed.
//!
//! An endpoint runs the ordinary delivery inside an *exchange*. Requests for one action take turns in memory, and each
//! connection needs a permit from the gate that `idem-axum`'s layer also uses. Before a call, the request's key gets a
//! *reservation*: a row in the table of claims, which binds the key to its content, and holds the answer if the call is
//! declined. The ledger's fingerprint names the client. After the delivery, the exchange lets a stored response through
//! only if it is this client's, and frees the business key if the reply was a refusal.

pub(crate) mod exchange;
pub(crate) mod gate;
pub(crate) mod keys;
pub(crate) mod source;
