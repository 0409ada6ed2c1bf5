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

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::options::InFlight;

/// Whether the database runs one writing transaction at a time.
#[must_use]
pub const fn has_one_writer<DB: Backend>() -> bool {
    DB::SYNTAX.is_embedded
}

/// How long a request waits for its key's claim. Failing at once would refuse a new key while another one is being
/// processed: on SQLite always, and on MariaDB if a page split has extended the other key's lock to the gap beside it.
#[must_use]
pub const fn wait_for_claim<DB: Backend>() -> InFlight {
    if has_one_writer::<DB>() {
        InFlight::Wait
    } else if DB::INBOX.locks_gaps {
        InFlight::Within(Duration::from_millis(250))
    } else {
        InFlight::Fail
    }
}
