//! What the delivery of an HTTP request leaves behind, to decide what its client is told.

use crate::message::fingerprint;

#[derive(Default)]
pub(crate) struct HttpTrail {
    /// The stored value that the delivery has returned.
    pub(crate) replayed: Option<String>,
    /// Whether the request's key was new, and has been claimed only because its action was taken.
    pub(crate) has_new_claim: bool,
    /// Set if the handler has an effect with the ledger.
    pub(crate) ledger: Option<RequestDigests>,
    /// Whether the key is reserved for this request's content.
    pub(crate) has_reservation: bool,
    /// The answer that was stored when an earlier request with this key was declined.
    pub(crate) declined: Option<String>,
    /// Whether the action has a call that was made for another client.
    pub(crate) has_met_other_client: bool,
}

/// How the tables recognize a request that calls a provider.
#[derive(Clone)]
pub(crate) struct RequestDigests {
    /// The word that names the client in the ledger.
    pub(crate) client: String,
    /// The fingerprint of the reservation, which covers the request's content and its action.
    pub(crate) content: fingerprint::Bytes,
}
