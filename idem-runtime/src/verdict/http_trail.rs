//! The notes that the delivery of an HTTP request takes, from which its answer is decided afterwards.

use crate::message::fingerprint;

#[derive(Default)]
pub(crate) struct HttpTrail {
    /// The stored response that the delivery returned as a duplicate.
    pub(crate) replayed: Option<String>,
    /// Whether the request's own key was new, and was claimed although its business key was already taken.
    pub(crate) has_new_claim: bool,
    /// Set if the handler calls a provider and records that call in the ledger.
    pub(crate) ledger: Option<RequestDigests>,
    /// Whether the key is reserved for this request's content.
    pub(crate) has_reservation: bool,
    /// The answer that was stored when an earlier request with this key was declined.
    pub(crate) declined: Option<String>,
    /// Whether the action has a call that was made for another client.
    pub(crate) has_met_other_client: bool,
}

/// The digests that identify a request in the tables, if it calls a provider.
#[derive(Clone)]
pub(crate) struct RequestDigests {
    /// The word that names the client in the ledger.
    pub(crate) client: String,
    /// The fingerprint of the reservation, which covers the request's content and its action.
    pub(crate) content: fingerprint::Bytes,
}
