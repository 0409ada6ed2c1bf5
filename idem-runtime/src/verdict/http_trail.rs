//! The notes that the delivery of an HTTP request takes, from which its answer is decided afterwards.

use crate::message::fingerprint;

#[derive(Default)]
pub(crate) struct HttpTrail {
    /// The stored response that the delivery returned as a duplicate.
    pub(crate) replayed: Option<String>,
    /// Whether the request's own key was new, and was claimed although its business key was already taken.
    pub(crate) has_new_claim: bool,
    /// Set if the handler calls an external service and records that call in `idem_effects`.
    pub(crate) ledger: Option<RequestDigests>,
    /// Whether a row in the table of claims binds the idempotency key to this request's content.
    pub(crate) has_reservation: bool,
    /// The answer that was stored when an earlier request with this key was declined.
    pub(crate) declined: Option<String>,
    /// Whether an external call under the same key was already made for another HTTP client.
    pub(crate) has_met_other_client: bool,
}

/// The digests that identify a request in the tables, if it calls a provider.
#[derive(Clone)]
pub(crate) struct RequestDigests {
    /// The digest that identifies the HTTP client in `idem_effects`.
    pub(crate) client: String,
    /// A digest of the request's content and of its business key, or its own key if it has none. It is stored with the
    /// idempotency key, to detect a reuse of that key for another request.
    pub(crate) content: fingerprint::Bytes,
}
