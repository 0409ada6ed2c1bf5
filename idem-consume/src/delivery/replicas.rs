//! What a delivery needs to know about the other processes of its service.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use idem::Received;

use crate::delivery::state::Standing;

/// What the process has last read about its replicas. It may act on that only while it [is known](Self::is_known).
pub(crate) trait Replicas: Send + Sync {
    /// Whether the last report is recent enough, and meets the need.
    fn is_known(&self, need: Need) -> bool;

    /// Completes once [`is_known`](Self::is_known) holds.
    fn until_known(&self, need: Need) -> BoxFuture<'_, ()>;

    /// Why the last report has failed.
    fn last_error(&self) -> Option<String>;

    /// Whether an operator has paused this handler by its name.
    fn has_paused(&self, handler: &str) -> bool;

    /// The handlers that this process has, or another that is alive, and how each stands.
    fn handlers(&self) -> BTreeMap<String, Standing>;

    /// Whether a route of this process leads the message to this handler.
    fn is_routed_to(&self, message: &Received, handler: &str) -> bool;

    /// A number that rises whenever the process learns of a version with other routes.
    fn generation(&self) -> u64;

    /// The handlers to which another version would lead this message, and this one does not.
    fn recipients(&self, message: &Received) -> Vec<Recipient>;

    /// Whether this version can read the message, and has no handler for it.
    fn has_no_route(&self, message: &Received) -> bool;

    /// Who should deliver a copy that has waited for this handler.
    fn turn_of_copy(&self, message: &Received, handler: &str) -> Turn;
}

/// What a delivery waits to know.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The routes of the other versions.
    Routes,
    /// That no operator has paused the whole consumer.
    Unpaused,
}

/// A handler that has to get a message, and will not get it from this process.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recipient {
    /// The handler's `consumer`.
    pub(crate) handler: String,
    /// The other version's way of reading types, if it is not this one's. Only that version can then tell whether the
    /// message is for the handler.
    pub(crate) offered_to: Option<String>,
    pub(crate) has_inbox: bool,
}

/// Who should deliver a waiting copy or a dead letter.
#[derive(PartialEq, Eq)]
pub(crate) enum Turn {
    Ours,
    Theirs,
    /// The message was only offered, and turns out not to be for the handler.
    Nobodys,
}
